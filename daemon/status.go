// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// memberStatusText returns the line that systemctl status shows for a member.
func memberStatusText(p *process.Process, facts lifecycle.Facts, v cluster.View, guard *disk.Guard) string {
	members := v.Node.Members()
	role := roleText(v, members, p.Dir.Joined() != nil)
	if state := facts.Status(); state != "" {
		role = state + ", member"
	}
	parts := []string{role + " of cluster " + hexid.Padded(p.Dir.ClusterID())}
	voters := 0
	for _, server := range members {
		if !server.Learner {
			voters++
		}
	}
	if count := fmt.Sprintf("%d members, %d voters", len(members), voters); len(members) > 1 {
		parts = append(parts, count)
	}
	if !p.Reserve.Enough() {
		parts = append(parts, "writes are refused: free disk space is below reserve-bytes")
	} else if !guard.HasSpace() {
		parts = append(parts, "writes are refused: the disk has no space for a Pebble compaction")
	} else if len(guard.Blocking()) > 0 {
		parts = append(parts, "writes are refused: other members have no disk space")
	}
	if raised, _ := guard.OwnNoSpaceAlarm(); raised {
		parts = append(parts, "writes are refused: the storage quota is exceeded")
	}
	return p.StatusLine(parts)
}

func roleText(v cluster.View, members []raft.Member, joined bool) string {
	own, s := v.Self, v.Node.Status()
	_, listed := cluster.FindMember(members, own)
	switch {
	case len(members) > 0 && !listed, len(members) == 0 && joined:
		return "waiting to be added as a member"
	case s.Leader == own:
		return "leader"
	case s.Leader == 0:
		return "no leader, only serializable reads are served, member"
	case s.Learner:
		return "learner of " + v.MemberName(s.Leader) + ", member"
	}
	return "follower of " + v.MemberName(s.Leader) + ", member"
}
