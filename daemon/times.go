// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/state"
)

// timeInterval is the shortest time between two records of the leader's time.
const timeInterval = time.Second

// recordTimes records when revisions were made, while this member leads in term. An
// idle cluster writes nothing, and the first change after that gets its time at once.
func (m *member) recordTimes(ctx context.Context, term uint64) error {
	pause := time.NewTicker(timeInterval)
	defer pause.Stop()
	for m.awaitTimes(ctx) == nil { // otherwise another member leads
		last, err := m.machine.LastTimed()
		if err != nil {
			return err
		}
		if err := m.store.Wait(ctx, last+1); err != nil {
			return nil
		}
		_, err = cluster.Committed(m.node.Propose(ctx, state.TimeCommand(term, time.Now())))
		if err != nil && ctx.Err() == nil {
			m.log.Warn("cannot record the time of changes; retrying", "cause", err)
		}
		pause.Reset(timeInterval)
		select {
		case <-ctx.Done():
		case <-pause.C:
		}
	}
	return nil
}

// awaitTimes returns when the cluster records times, or with ctx's error.
func (m *member) awaitTimes(ctx context.Context) error {
	for {
		changed := m.machine.MembersChanged()
		if m.machine.RecordsTimes() {
			return ctx.Err()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		}
	}
}
