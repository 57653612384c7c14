// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"strings"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/systemd"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// notifyStopping reports a stop and its reason to systemd.
func (d *Daemon) notifyStopping(ctx context.Context, err error) {
	reason := "stopping"
	if err != nil && ctx.Err() == nil {
		reason = diagnosis.OneLine(err)
	}
	systemd.Stopping(d.log, reason)
}

func (d *Daemon) statusText() string {
	if d.agent != nil {
		return d.agentStatusText()
	}
	members, s := d.node.Members(), d.node.Status()
	parts := []string{d.role(s, members) + " of cluster " + hexid.Padded(d.dir.ClusterID())}
	voters := 0
	for _, m := range members {
		if !m.Learner {
			voters++
		}
	}
	if count := fmt.Sprintf("%d members, %d voters", len(members), voters); len(members) > 1 {
		parts = append(parts, count)
	}
	if !d.disk.Enough() {
		parts = append(parts, "writes are refused: free disk space is below reserve-bytes")
	} else if len(d.disks.blocking()) > 0 {
		parts = append(parts, "writes are refused: other members have no disk space")
	}
	if raised, _ := d.ownNoSpaceAlarm(); raised {
		parts = append(parts, "writes are refused: the storage quota is exceeded")
	}
	if err := d.reloadError.Load(); err != nil {
		parts = append(parts, "configuration reload failed: "+*err)
	}
	return strings.Join(parts, "; ")
}

func (d *Daemon) role(s raft.Status, members []raft.Member) string {
	own := d.dir.MemberID()
	_, listed := cluster.FindMember(members, own)
	switch {
	case d.superseded != "":
		return "superseded by a recovery, see cleatctl status, member"
	case d.store.Salvaging():
		return "salvaging, only serializable reads and snapshots are served, member"
	case len(members) > 0 && !listed, len(members) == 0 && d.dir.Joined() != nil:
		return "waiting to be added as a member"
	case s.Leader == own:
		return "leader"
	case s.Leader == 0:
		return "no leader, only serializable reads are served, member"
	case s.Learner:
		return "learner of " + d.memberName(s.Leader) + ", member"
	}
	return "follower of " + d.memberName(s.Leader) + ", member"
}

// memberName returns the member's name, or its ID if the name is unknown.
func (d *Daemon) memberName(id uint64) string {
	if row, known := d.machine.Member(id); known && row.Name != "" {
		return row.Name
	}
	return hexid.Padded(id)
}
