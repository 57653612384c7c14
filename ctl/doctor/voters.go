// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"fmt"
	"strconv"

	"github.com/cleatd/cleat/admin"
)

// voters compares the number of voters with the setting. A standby is no finding.
func (f *Findings) voters(s *admin.StatusResponse) {
	settingOf := func(own *admin.StatusResponse) string { return strconv.Itoa(int(own.GetVoters())) }
	if each := differences(s, settingOf); each != "" {
		f.add(Warning, "voters", "make it the same on all members, and reload them; the leader's value applies",
			"the setting voters differs: %s", each)
	}
	n, seats := len(votersOf(s)), s.Seats()
	switch {
	case n == 0 || s.GetRaft().GetLeader() == 0:
	case seats > 0 && n > seats:
		f.add(Warning, "voters", "remove one with cleatctl member remove, or raise the setting",
			"the cluster has %d voters, but the setting voters is %d", n, seats)
	case n < seats:
		f.add(Warning, "voters", "add a machine; a member that has joined gets a seat once it has caught up",
			"the cluster has only %d of the %d voters that the setting voters names", n, seats)
	case n%2 == 0:
		advice := "add another member (cleatctl invite), or remove one"
		if seats > 0 {
			advice = fmt.Sprintf("set voters to %d, and add another member", n+1)
		}
		f.add(Warning, "voters", advice,
			"the cluster has an even number of voters: "+
				"with %d of the %d down it has no quorum, whereas %d voters would still have one",
			n/2, n, n+1)
	}
}
