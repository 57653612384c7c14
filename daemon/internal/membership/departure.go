// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/state"
)

// Departure stops a member that its cluster has removed. It exists before the raft log
// is open, because raft may report the removal at once.
type Departure struct {
	dir      *datadir.Dir
	machine  *state.Machine
	settings *live.Settings
	fail     func(error)
	log      *slog.Logger

	calls    sync.RWMutex    // read-locked by calls that remove a member
	removed  atomic.Bool     // the cluster has removed this member
	ended    context.Context // is canceled a little later, and with it the calls
	endCalls context.CancelFunc
}

// NewDeparture returns a Departure that calls fail to stop the member.
func NewDeparture(dir *datadir.Dir, machine *state.Machine, s *live.Settings, fail func(error), log *slog.Logger) *Departure {
	d := &Departure{dir: dir, machine: machine, settings: s, fail: fail, log: log}
	d.ended, d.endCalls = context.WithCancel(context.Background())
	return d
}

// Begin stops this member after the cluster has removed it. It may be called
// more than once. The call that removed the member returns first. Without a
// receipt from its leader, it uses the one that it has applied, if any.
func (d *Departure) Begin(receipt []byte) {
	if !d.removed.Swap(true) {
		if receipt == nil {
			receipt = receiptOf(d.machine, d.dir.MemberID())
		}
		if err := d.dir.NoteRemoval(datadir.Removal{Addresses: d.OtherAddresses(), Receipt: receipt}); err != nil {
			d.log.Warn("cannot record that this member was removed; it asks the others again at the next start", "cause", err)
		}
		go d.stopAfterRemoval()
	}
}

func (d *Departure) stopAfterRemoval() {
	defer time.AfterFunc(2*d.settings.Config().ElectionTimeout, d.endCalls).Stop() // no leader responds to them any more
	d.calls.Lock()
	defer d.calls.Unlock()
	d.fail(d.dir.RemovedError())
}

// OtherAddresses returns the registered peer addresses of the other members.
func (d *Departure) OtherAddresses() []string {
	var addresses []string
	for _, m := range d.machine.Members() {
		if address, err := cluster.PeerHost(m.PeerURLs); err == nil && m.ID != d.dir.MemberID() {
			addresses = append(addresses, address)
		}
	}
	return addresses
}
