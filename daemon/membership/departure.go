// SPDX-License-Identifier: Apache-2.0

package membership

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
)

// Departure stops a member that its cluster has removed. It exists before the raft log is open,
// because raft may report the removal at once. It is safe for concurrent use.
//
// A member can be asked to remove itself. Its client should then get a response, so the member
// stops only after the calls of Service.Remove that are in flight have returned.
type Departure struct {
	dir      *datadir.Dir
	machine  *state.Machine
	settings *settings.Live
	fail     func(error) // stops the member
	log      *slog.Logger

	removed atomic.Bool // the cluster has removed this member

	calls       sync.RWMutex    // read-locked by each call of Service.Remove
	callContext context.Context // is canceled soon after the removal, and cancels those calls
	cancelCalls context.CancelFunc
}

// NewDeparture returns a Departure that calls fail to stop the member.
func NewDeparture(
	dir *datadir.Dir, machine *state.Machine, s *settings.Live, fail func(error), log *slog.Logger,
) *Departure {
	d := &Departure{
		dir:      dir,
		machine:  machine,
		settings: s,
		fail:     fail,
		log:      log,
	}
	d.callContext, d.cancelCalls = context.WithCancel(context.Background())
	return d
}

// Begin notes in the data directory that the cluster has removed this member, and then stops the
// member in the background. Only the first call has an effect.
//
// The note has the receipt, which later permits deleting this member's data; see kept.go. So the
// caller passes only a receipt from the leader that this member follows. If it passes nil, Begin
// uses the receipt that this member has applied, if any.
func (d *Departure) Begin(receipt []byte) { d.begin(receipt, false) }

// BeginAsExchanged is Begin for a member that was removed for its silence, and is to join again.
func (d *Departure) BeginAsExchanged() { d.begin(nil, true) }

func (d *Departure) begin(receipt []byte, exchanged bool) {
	begunBefore := d.removed.Swap(true)
	if begunBefore {
		return
	}
	if receipt == nil && !exchanged {
		receipt = receiptOf(d.machine, d.dir.MemberID())
	}
	removal := datadir.Removal{Addresses: d.OtherAddresses(), Receipt: receipt, Exchanged: exchanged}
	if err := d.dir.NoteRemoval(removal); err != nil {
		d.log.Warn("cannot record that this member was removed; it asks the others again at the next start",
			"cause", err)
	}
	go d.stopAfterRemoval()
}

// stopAfterRemoval waits for the calls in flight, and stops the member. No leader responds to a
// removed member, so it cancels the calls that have not returned after two election timeouts.
func (d *Departure) stopAfterRemoval() {
	grace := time.AfterFunc(2*d.settings.Config().ElectionTimeout, d.cancelCalls)
	defer grace.Stop()
	d.calls.Lock()
	defer d.calls.Unlock()
	d.fail(d.dir.RemovedError())
}

// OtherAddresses returns the registered peer addresses of the other members.
func (d *Departure) OtherAddresses() []string {
	var addresses []string
	for _, m := range d.machine.Members() {
		address, err := cluster.PeerHost(m.PeerURLs)
		if err == nil && m.ID != d.dir.MemberID() {
			addresses = append(addresses, address)
		}
	}
	return addresses
}
