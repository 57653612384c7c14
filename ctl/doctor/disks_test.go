// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestDisks_NamesTheMembersThatStopAllWrites(t *testing.T) {
	roomy := &admin.StatusResponse{Space: &admin.Space{Ok: true, Free: 9, Reserve: 5}}
	short := &admin.StatusResponse{Space: &admin.Space{Free: 4, Reserve: 5}}
	stalled := &admin.StatusResponse{Space: &admin.Space{Ok: true, Stalled: true, Free: 9, Reserve: 5}}
	for name, c := range map[string]struct {
		b, c    *admin.StatusResponse
		learner bool // c
		want    string
	}{
		"a minority is short":           {b: roomy, c: short},
		"a majority is down":            {},
		"a learner is short":            {b: roomy, c: short, learner: true},
		"a majority is short":           {b: short, c: short, want: "short on b (2), c (3): delete keys and compact"},
		"one is short, another stalled": {b: short, c: stalled, want: "short on b (2), c (3)"},
		"one is short, another down":    {b: short, want: "short on b (2): start the members that are down"},
	} {
		var f Findings
		f.disks(&admin.StatusResponse{Members: []*admin.MemberStatus{
			{Id: 1, Name: "a", Status: roomy}, {Id: 2, Name: "b", Status: c.b}, {Id: 3, Name: "c", Status: c.c, Learner: c.learner},
		}})
		if (len(f) > 0) != (c.want != "") || len(f) > 0 && !strings.Contains(f[0].String(), c.want) {
			t.Errorf("%s: %v, want %q", name, f, c.want)
		}
	}
}
