// SPDX-License-Identifier: Apache-2.0

package splitbrain

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki"
)

// If a member of this cluster was recovered, this cluster was declared lost. Each member
// that learns so restarts without connections to the others, and keeps its data.

// wasRecovered reports whether a member that shows another cluster's certificate was
// recovered out of this one. This member may not know yet that it was removed before, so
// while the cluster has a leader it first catches up. Without one, it does not wait for
// an election, after which the cluster would accept writes.
func (d *Detector) wasRecovered(ctx context.Context, authority *pki.Authority, member uint64, address string) bool {
	if d.Peers == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, d.config.Settings.Config().RequestTimeout())
	defer cancel()
	hasLeader := func(m *admin.MemberStatus) bool { return m.GetStatus().GetRaft().GetLeader() != 0 }
	if d.Node.Status().Leader != 0 || slices.ContainsFunc(d.config.Members.Statuses(ctx, nil), hasLeader) {
		if d.Node.AwaitReadIndex(ctx) != nil || !slices.Contains(d.MemberIDs(), member) {
			return false
		}
	}
	if d.Machine.Removed(member) { // a checkpoint changes the state before raft's configuration
		return false
	}
	return d.Peers.ConfirmsRecovery(ctx, address, authority.RecoveryDialTLS(member))
}

// yieldToRecovery restarts this member without connections to the others.
func (d *Detector) yieldToRecovery(cluster, member uint64, address string) {
	why := fmt.Sprintf("member %s at %s was recovered as cluster %s, so this cluster accepts no more writes; "+
		"it may have writes that the new one lacks, and keeps them. To join the new cluster, run cleatctl invite there, and its command here with --discard. "+
		"To go on with this cluster instead, stop cleatd at %[2]s and on the member with the newest log, run cleatd recover --force-new-cluster on that one, and let the others join it",
		d.MemberName(member), address, hexid.Padded(cluster))
	d.config.Logger.Error(why)
	note := datadir.Supersession{Cause: datadir.ByRecovery, Message: why}
	if err := d.config.Dir.NoteSupersession(note); err != nil {
		d.config.Fail(settings.Refusef("%s: %w", why, err))
		return
	}
	d.config.Yield()
}

// Supersedes decides whether a member from before the recovery must stop, and notes it.
func (d *Detector) Supersedes(cluster, member uint64, remote string) bool {
	if r, err := d.config.Dir.ReadRecovery(); err != nil || r.WasRemoved {
		return false
	}
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	d.config.Logger.Warn("a member from before the recovery has returned and is told to refuse writes; it may have some that this cluster lacks",
		"member", hexid.Padded(member), "host", host, "cluster", hexid.Padded(cluster))
	d.others.noteCaller(&admin.OtherCluster{Address: host, ClusterId: cluster, MemberId: member, Relation: stoppedMember}, incarnation.KeepRefused)
	return true
}
