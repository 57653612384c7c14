// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
)

// If the disks of a majority are copied, or those of a founder from the time when it was alone,
// the copies can elect a leader of their own. That cluster has the same cluster ID, member IDs and
// certificates as this one, so the certificate at an address cannot tell the two apart. There are
// two other signs: a caller that this cluster has never had as a member (NoteCopy), and a process
// at a probed address that this cluster does not know (servesAsCopy).
//
// Neither side yields here. Each has a quorum and may have accepted writes, and nothing tells
// which one is the original.

// NoteCopy records a caller that has this cluster's ID but was never in it. It reports whether
// that is news.
func (d *Detector) NoteCopy(member uint64, address string) bool {
	caller := &admin.OtherCluster{Address: address, ClusterId: d.ClusterID, MemberId: member, Relation: copiedMember}
	return d.others.noteCaller(caller, maxProbeInterval)
}

// sighting is a suspected copy at an address.
type sighting struct {
	id    uint64 // of an unknown incarnation, or of a removed member
	since time.Time
}

// servesAsCopy reports whether the process at an address, which shows this cluster's ID, belongs
// to a copy of the cluster.
//
// One sighting proves nothing: a member that has just started is unknown too, and one that was
// just removed has yet to exit. The same process must therefore be a suspect for probeInterval.
// Counting probes would not do, because a reload of the settings starts the next round at once.
func (p *prober) servesAsCopy(ctx context.Context, member uint64, address string) bool {
	stored, _ := p.sightings.LoadAndDelete(address) // a sighting lasts only if this probe renews it
	id, isSuspect := p.suspect(ctx, member, address)
	if !isSuspect {
		return false
	}
	s, sighted := stored.(sighting)
	if !sighted || s.id != id {
		s = sighting{id: id, since: time.Now()}
	}
	p.sightings.Store(address, s)
	return time.Since(s.since) >= probeInterval
}

// suspect reports whether the process at an address looks like a member of a copy. It returns an
// ID by which a later probe recognizes that process.
func (p *prober) suspect(ctx context.Context, member uint64, address string) (id uint64, isSuspect bool) {
	// A removed member that keeps running may be a founder on a disk image from the time when it
	// was alone. It cannot be asked, because this cluster refuses its certificate.
	if p.Machine.Removed(member) {
		return member, true
	}
	if p.Peers == nil {
		return 0, false
	}
	other := new(admin.StatusResponse)
	err := p.Peers.Invoke(ctx, 0, address, admin.Peer_Status_FullMethodName, new(admin.StatusRequest), other)
	if err != nil {
		return 0, false
	}

	// Members of one cluster tell each other their incarnations. If both sides have a leader and
	// have not done so, they follow different leaders. Without a leader, a side accepts no writes,
	// and may only be cut off.
	isUnknown := other.Incarnation != 0 && !p.knowsIncarnation(member, other.Incarnation)
	bothHaveLeaders := other.Raft.GetLeader() != 0 && p.Node.Status().Leader != 0
	return other.Incarnation, isUnknown && bothHaveLeaders
}

// knowsIncarnation reports whether id is this process, or a known incarnation of the member.
func (p *prober) knowsIncarnation(member, id uint64) bool {
	hasID := func(i *admin.Incarnation) bool { return i.Id == id }
	return id == p.config.Incarnations.ID() || slices.ContainsFunc(p.config.Incarnations.Of(member), hasID)
}
