// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"slices"
	"strings"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
)

// disks reports whether the members that are stalled or below their reserve stop the
// whole cluster's writes.
func (f *Findings) disks(s *admin.StatusResponse) {
	var short []string
	var voters, roomy, down int
	for _, m := range s.GetMembers() {
		if m.GetLearner() || m.GetAnnounced() {
			continue
		}
		voters++
		switch {
		case isShort(m):
			short = append(short, cluster.Name(s, m.GetId()))
		case m.GetStatus() == nil:
			down++
		default:
			roomy++
		}
	}
	if roomy > voters/2 || voters == 1 || len(short) == 0 {
		return
	}
	slices.Sort(short)
	fix := "delete keys and compact (cleatctl del, cleatctl compaction), or free space on those disks; writes then resume by themselves"
	if down > 0 {
		fix = "start the members that are down, or " + fix
	}
	f.add(Fault, "disk", fix, "all members refuse writes: %d of %d voters are reachable and have disk space, and space is short on %s",
		roomy, voters, strings.Join(short, ", "))
}

func isShort(m *admin.MemberStatus) bool {
	space := m.GetStatus().GetSpace()
	return space.GetStalled() || !space.GetOk() && space.GetReserve() > 0
}
