// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/process"
)

// addressCheckInterval is how soon the status shows that a name has moved, or that a proxy has started.
const addressCheckInterval = time.Minute

// checkAdvertised checks the advertised addresses at the start, after each reload, and
// periodically. It is a task, so that nothing waits for DNS.
func (m *member) checkAdvertised(ctx context.Context) error {
	network := listen.SystemNetwork()
	for {
		config := m.Settings.Current()
		found := m.Listeners.Layout().Notices(ctx, network)
		for _, n := range found {
			isSame := func(old *admin.Notice) bool { return old.What == n.What }
			if !slices.ContainsFunc(m.addressNotices.list(), isSame) {
				m.Log.Warn("an advertised address may be unreachable", "cause", n.What, "advice", n.Advice)
			}
		}
		m.addressNotices.Store(&found)
		select {
		case <-ctx.Done():
			return nil
		case <-config.Replaced():
			network = listen.SystemNetwork() // a reload tests the proxies again
		case <-time.After(addressCheckInterval):
		}
	}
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

// addressNotices holds the last result of checkAdvertised.
type addressNotices struct {
	atomic.Pointer[[]*admin.Notice]
}

func (l *addressNotices) list() []*admin.Notice {
	if found := l.Load(); found != nil {
		return *found
	}
	return nil
}
