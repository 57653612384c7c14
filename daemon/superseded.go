// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/internal/hexid"
)

// If a member of this cluster was recovered, this cluster was declared lost. Each member
// that learns so restarts without connections to the others, and keeps its data.

// wasRecovered reports whether a member that shows another cluster's certificate was
// recovered out of this one. This member may not know yet that it was removed before, so
// while the cluster has a leader it first catches up. Without one, it does not wait for
// an election, after which the cluster would accept writes.
func (d *Daemon) wasRecovered(ctx context.Context, member uint64, address string) bool {
	if d.peers == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, d.config().RequestTimeout())
	defer cancel()
	hasLeader := func(m *admin.MemberStatus) bool { return m.GetStatus().GetRaft().GetLeader() != 0 }
	if d.node.Status().Leader != 0 || slices.ContainsFunc(d.memberStatuses(ctx, nil), hasLeader) {
		if d.node.AwaitReadIndex(ctx) != nil || !slices.Contains(d.memberIDs(), member) {
			return false
		}
	}
	if d.machine.Removed(member) { // a checkpoint changes the state before raft's configuration
		return false
	}
	return d.peers.ConfirmsRecovery(ctx, address, d.pki.RecoveryDialTLS(member))
}

// yieldToRecovery restarts this member without connections to the others.
func (d *Daemon) yieldToRecovery(cluster, member uint64, address string) {
	why := fmt.Sprintf("member %s at %s was recovered as cluster %s, so this cluster accepts no more writes; "+
		"it may have writes that the new one lacks, and keeps them. To join the new cluster, run cleatctl invite there, and its command here with --discard. "+
		"To go on with this cluster instead, stop cleatd at %[2]s; then on each member delete %[4]s and restart cleatd",
		d.memberName(member), address, hexid.Padded(cluster), filepath.Join(d.dir.Path(), datadir.SupersededNote))
	d.log.Error(why)
	if err := d.dir.WriteNote(datadir.SupersededNote, why); err != nil {
		d.fail(fmt.Errorf("%w: %s: %w", ErrConfig, why, err))
		return
	}
	d.requestRestart(restart{"yielding to a recovered cluster", d.replaceMember(false)}) // a join may end meanwhile
}

// checkSuperseded refuses to start a superseded member that needs no other to write.
func (d *Daemon) checkSuperseded() error {
	if d.superseded == "" {
		return nil
	}
	if d.hasOtherVoters() {
		d.log.Error(d.superseded)
		return nil
	}
	return fmt.Errorf("%w: %s. This member is the only voter and does not start: move %s away before it joins", ErrConfig, d.superseded, d.dir.Path())
}

// supersedes decides whether a member from before the recovery must stop, and notes it.
func (d *Daemon) supersedes(cluster, member uint64, remote string) bool {
	if r, err := d.dir.ReadRecovery(); err != nil || r.WasRemoved {
		return false
	}
	host, _, _ := net.SplitHostPort(remote) // the port is not that of its listener
	d.log.Warn("a member from before the recovery has returned and is told to refuse writes; it may have some that this cluster lacks",
		"member", hexid.Padded(member), "host", host, "cluster", hexid.Padded(cluster))
	d.others.noteCaller(&admin.OtherCluster{Address: host, ClusterId: cluster, MemberId: member, Relation: stoppedMember}, keepRefused)
	return true
}
