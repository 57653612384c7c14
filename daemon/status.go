// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"strings"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

func (m *member) statusText() string {
	members, s := m.node.Members(), m.node.Status()
	parts := []string{m.roleText(s, members) + " of cluster " + hexid.Padded(m.dir.ClusterID())}
	voters := 0
	for _, server := range members {
		if !server.Learner {
			voters++
		}
	}
	if count := fmt.Sprintf("%d members, %d voters", len(members), voters); len(members) > 1 {
		parts = append(parts, count)
	}
	if !m.reserve.Enough() {
		parts = append(parts, "writes are refused: free disk space is below reserve-bytes")
	} else if len(m.guard.Blocking()) > 0 {
		parts = append(parts, "writes are refused: other members have no disk space")
	}
	if raised, _ := m.guard.OwnNoSpaceAlarm(); raised {
		parts = append(parts, "writes are refused: the storage quota is exceeded")
	}
	if err := m.reloadError.Load(); err != nil {
		parts = append(parts, "configuration reload failed: "+*err)
	}
	return strings.Join(parts, "; ")
}

func (m *member) roleText(s raft.Status, members []raft.Member) string {
	own := m.dir.MemberID()
	_, listed := cluster.FindMember(members, own)
	switch {
	case m.state.Status() != "":
		return m.state.Status() + ", member"
	case len(members) > 0 && !listed, len(members) == 0 && m.dir.Joined() != nil:
		return "waiting to be added as a member"
	case s.Leader == own:
		return "leader"
	case s.Leader == 0:
		return "no leader, only serializable reads are served, member"
	case s.Learner:
		return "learner of " + m.view.MemberName(s.Leader) + ", member"
	}
	return "follower of " + m.view.MemberName(s.Leader) + ", member"
}
