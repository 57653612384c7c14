// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
)

// addressCheckInterval is how soon the status shows that a name has moved, or that a proxy has started.
const addressCheckInterval = time.Minute

// addressCheck reports advertised addresses that may be unreachable.
type addressCheck struct {
	process *process.Process
	found   atomic.Pointer[[]*admin.Notice] // the result of the last check
}

func newAddressCheck(p *process.Process) *addressCheck { return &addressCheck{process: p} }

// run checks the advertised addresses at the start, after each reload, and
// periodically. It is a task, so that nothing waits for DNS.
func (a *addressCheck) run(ctx context.Context) error {
	network := listen.SystemNetwork()
	for {
		config := a.process.Settings.Current()
		found := a.process.Listeners.Layout().Notices(ctx, network)
		for _, n := range found {
			isSame := func(old *admin.Notice) bool { return old.What == n.What }
			if !slices.ContainsFunc(a.notices(), isSame) {
				a.process.Log.Warn("an advertised address may be unreachable", "cause", n.What, "advice", n.Advice)
			}
		}
		a.found.Store(&found)
		select {
		case <-ctx.Done():
			return nil
		case <-config.Replaced():
			network = listen.SystemNetwork() // a reload tests the proxies again
		case <-time.After(addressCheckInterval):
		}
	}
}

func (a *addressCheck) notices() []*admin.Notice {
	if found := a.found.Load(); found != nil {
		return *found
	}
	return nil
}

// resolvedChanges reports the listeners that have followed their host name.
func resolvedChanges(moves []listen.Move) (changes []process.SettingChange) {
	for _, m := range moves {
		if m.Resolved {
			changes = append(changes, process.SettingChange{
				Name: "listen-" + m.Name,
				Old:  m.Closing[0].Addr().String(),
				New:  m.Opened[0].Addr().String(),
			})
		}
	}
	return changes
}
