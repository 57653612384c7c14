// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
)

// servesAsCopy reports whether the process at an address has this cluster's ID and a
// leader, but is none that this member has heard from, or is a removed member. That must
// hold for some time, because one that has just started is unknown too, and one that was
// just removed has yet to exit.
func (p *prober) servesAsCopy(ctx context.Context, member uint64, address string) bool {
	before, _ := p.strange.LoadAndDelete(address)
	if p.Machine.Removed(member) { // its certificate is refused, so it cannot be asked
		return p.staysStrange(address, member, before)
	}
	s := new(admin.StatusResponse)
	if p.Peers == nil || p.Peers.Invoke(ctx, 0, address, admin.Peer_Status_FullMethodName, new(admin.StatusRequest), s) != nil {
		return false
	}
	known := s.Incarnation == p.config.Incarnations.ID() ||
		slices.ContainsFunc(p.config.Incarnations.Of(member), func(i *admin.Incarnation) bool { return i.Id == s.Incarnation })
	if known || s.Incarnation == 0 || s.Raft.GetLeader() == 0 || p.Node.Status().Leader == 0 {
		return false
	}
	return p.staysStrange(address, s.Incarnation, before)
}

// sighting is an unknown incarnation or a removed member that consecutive probes have found.
type sighting struct {
	id    uint64
	since time.Time
}

// staysStrange records a sighting, and reports whether it has lasted for probeInterval.
// Counting probes is not enough, because a reload starts the next one at once.
func (p *prober) staysStrange(address string, id uint64, before any) bool {
	s, ok := before.(sighting)
	if !ok || s.id != id {
		s = sighting{id, time.Now()}
	}
	p.strange.Store(address, s)
	return time.Since(s.since) >= probeInterval
}
