// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"sync"

	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/state"
)

// removal stops or restarts a member that its cluster has removed.
type removal struct {
	process   *process.Process
	departure *membership.Departure
	ignored   bool      // only in tests; see faults.ignoreRemoval
	stopOnce  sync.Once // only the first call of stop has an effect
}

func newRemoval(p *process.Process, machine *state.Machine, ignored bool) *removal {
	r := &removal{process: p, ignored: ignored}
	r.departure = membership.NewDeparture(p.Dir, machine, p.Settings, r.stop, p.Log)
	return r
}

// begin starts the member's departure, when it learns that it was removed.
func (r *removal) begin(receipt []byte, exchanged bool) {
	switch {
	case r.ignored:
	case exchanged:
		r.departure.BeginAsExchanged()
	default:
		r.departure.Begin(receipt)
	}
}

// stop stops the removed member. It restarts one that has asked for its repair, or was exchanged.
func (r *removal) stop(err error) {
	r.stopOnce.Do(func() {
		// Unlike the note of the removal, the token is on disk by now.
		request, _ := r.process.Dir.ReadRepair()
		removal, _ := r.process.Dir.ReadRemoval()
		switch {
		case request.Token != "":
			r.process.RequestRestart(process.Restart{Reason: repair.RestartReason, Prepare: process.NoChange})
		case removal != nil && removal.Exchanged:
			r.process.RequestRestart(process.Rejoin())
		default:
			r.process.Fail(err)
		}
	})
}
