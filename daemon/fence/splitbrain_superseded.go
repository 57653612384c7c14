// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// A recovery turns one member into a new cluster, after an operator has declared the quorum lost.
// The member keeps its ID and its CA, and gets a new cluster ID. If the other members were only
// down or cut off, they still have a majority when they return, and elect a leader. The operator
// has chosen the recovered cluster, so the old one yields:
//
//	old member                                        recovered member
//	probes the address of the silent member      ──►  shows its member ID with a new cluster ID
//	checks that it is still one of its members
//	connects with pki.RecoveryProtocol           ──►  Supersedes
//	writes datadir.SupersededNote and restarts   ◄──  confirms
//
// Each old member decides for itself, so it needs no quorum to do so. After its restart it connects
// to no other member, and one that is the only voter does not start. The old cluster accepts no
// more writes once those that have not yielded are no majority.
//
// The old cluster may have acknowledged writes that the recovered member lacks: those that it had
// not received before the outage, and those from the time between the return and the detection.
// The old members keep them, and their message says so. Only an operator can decide which of the
// two histories continues.
//
// The danger is the opposite mistake, because a member that yields wrongly stays out of a healthy
// cluster until an operator acts. wasRecovered has the conditions that prevent it.

// wasRecovered reports whether a member that shows another cluster's certificate was recovered out
// of this cluster. All of the following must hold:
//
//   - The member is still in this cluster. An operator may recover a removed member to read or
//     reuse its data, which does not declare this cluster lost.
//   - It proves its identity with a certificate of this cluster's CA. Otherwise anybody at its
//     address could stop the cluster with a self-signed certificate.
//   - It confirms that its recovery has replaced this member; see [Detector.Supersedes].
//
// A copy that is recovered at an address where this member does not look, as in a drill, is never
// probed, and so stops nobody.
func (d *Detector) wasRecovered(ctx context.Context, authority *pki.Authority, member uint64, address string) bool {
	if d.Peers == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, d.config.Settings.Config().RequestTimeout())
	defer cancel()
	stillMember := d.isStillMember(ctx, member)
	if !stillMember {
		return false
	}
	return d.Peers.ConfirmsRecovery(ctx, address, authority.RecoveryDialTLS(member))
}

// isStillMember checks again that a member of this one's configuration has not been removed. It
// returns false if the cluster has a leader and this member cannot catch up; the next probe retries.
//
// This member may lag, and not know of the removal yet. The removed member may have missed it too,
// and would then confirm its recovery. So while the cluster has a leader, this member first waits
// for a read index. Without a leader it goes by what it knows. To wait for an election would be to
// wait until the old cluster accepts writes again, which is what yielding is meant to prevent. The
// price is that a member which is cut off, and has missed the removal, can yield wrongly.
func (d *Detector) isStillMember(ctx context.Context, member uint64) bool {
	if d.hasLeader(ctx) {
		if err := d.Node.AwaitReadIndex(ctx); err != nil {
			return false
		}
		if !slices.Contains(d.MemberIDs(), member) {
			return false
		}
	}
	// A checkpoint changes the state before it changes raft's configuration, so the state may be
	// the only one to have the removal.
	return !d.Machine.Removed(member)
}

// hasLeader reports whether this member, or another one that responds, knows of a leader.
func (d *Detector) hasLeader(ctx context.Context) bool {
	if d.Node.Status().Leader != 0 {
		return true
	}
	knowsLeader := func(m *admin.MemberStatus) bool { return m.GetStatus().GetRaft().GetLeader() != 0 }
	return slices.ContainsFunc(d.config.Statuses(ctx, nil), knowsLeader)
}

// yieldToRecovery restarts this member without connections to the others. If it cannot write the
// note, the member would rejoin the old cluster at the restart, so it stops instead.
func (d *Detector) yieldToRecovery(cluster, member uint64, address string) {
	why := fmt.Sprintf("member %s at %s was recovered as cluster %s, so this cluster accepts no more writes; "+
		"it may have writes that the new one lacks, and keeps them. "+
		"To join the new cluster, run cleatctl invite there, and its command here with --discard. "+
		"To go on with this cluster instead, stop cleatd at %[2]s and on the member with the newest log, "+
		"run cleatd recover --force-new-cluster on that one, and let the others join it",
		d.MemberName(member), address, hexid.Padded(cluster))
	d.config.Logger.Error(why)
	note := datadir.Supersession{Cause: datadir.ByRecovery, Message: why}
	if err := d.config.Dir.NoteSupersession(note); err != nil {
		d.config.Fail(settings.Refusef("%s: %w", why, err))
		return
	}
	d.config.Yield()
}

// Supersedes is the recovered member's side of the exchange. It reports whether the caller must
// yield, and if so lists it in the status. Package pki has verified that the caller is a member of
// another cluster with the same CA, and that this cluster has removed it.
//
// The caller need not yield if this member had been removed from the old cluster before it was
// recovered: nobody has declared that cluster lost. Nor does it if the note that would say so is
// unreadable.
func (d *Detector) Supersedes(cluster, member uint64, remote string) bool {
	recovery, err := d.config.Dir.ReadRecovery()
	if err != nil || recovery.WasRemoved {
		return false
	}
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	d.config.Logger.Warn("a member from before the recovery has returned and is told to refuse writes; "+
		"it may have some that this cluster lacks",
		"member", hexid.Padded(member), "host", host, "cluster", hexid.Padded(cluster))
	caller := &admin.OtherCluster{Address: host, ClusterId: cluster, MemberId: member, Relation: stoppedMember}
	d.others.noteCaller(caller, KeepRefused)
	return true
}
