// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"testing"

	"github.com/cleatd/cleat/raft"
)

func TestExplainNoLeader_SaysWhetherOneCanBeElected(t *testing.T) {
	const corrupt = 1
	waits := waitf("the other members have no leader").Reason
	for name, c := range map[string]struct {
		members []raft.Member
		want    string
	}{
		"the only voter":       {[]raft.Member{{ID: corrupt}, {ID: 2, Learner: true}}, onlyVoter.Reason},
		"one of two voters":    {[]raft.Member{{ID: corrupt}, {ID: 2}}, tooFewVoters.Reason},
		"one of three voters":  {[]raft.Member{{ID: corrupt}, {ID: 2}, {ID: 3}}, waits},
		"a learner of one":     {[]raft.Member{{ID: corrupt, Learner: true}, {ID: 2}}, waits},
		"no member of the two": {[]raft.Member{{ID: 2}, {ID: 3}}, waits},
	} {
		if got := explainNoLeader(c.members, corrupt); got.Verdict != Wait || got.Reason != c.want {
			t.Errorf("%s: got %+v, want to wait because %s", name, got, c.want)
		}
	}
}
