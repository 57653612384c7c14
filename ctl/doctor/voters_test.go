// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestVoters_AreComparedWithTheSetting(t *testing.T) {
	for name, c := range map[string]struct {
		settings []int64 // of each member; the first leads
		voters   int     // the others are learners
		want     string
	}{
		"a standby":       {[]int64{3, 3, 3, 3}, 3, ""},
		"too many":        {[]int64{3, 3, 3, 3}, 4, "has 4 voters, but the setting voters is 3"},
		"too few":         {[]int64{3, 3}, 2, "only 2 of the 3 voters"},
		"an even setting": {[]int64{2, 2, 2}, 2, "set voters to 3"},
		"other values":    {[]int64{3, 3, 0}, 3, "differs: 0 on c; 3 on a, b"},
	} {
		s := &admin.StatusResponse{Raft: &admin.Raft{Leader: 1}}
		for i, setting := range c.settings {
			s.Members = append(s.Members, &admin.MemberStatus{
				Id: uint64(i + 1), Name: string(rune('a' + i)), Learner: i >= c.voters, Status: &admin.StatusResponse{Voters: setting},
			})
		}
		var f Findings
		f.voters(s)
		if len(f) != min(len(c.want), 1) || len(f) == 1 && !strings.Contains(f[0].String(), c.want) {
			t.Errorf("%s: %v, want %q", name, f, c.want)
		}
	}
}
