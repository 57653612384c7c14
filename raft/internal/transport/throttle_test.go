// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"
)

func TestThrottle_AppliesOnlyToACatchUp(t *testing.T) {
	transport, now := &Transport{config: Config{ElectionTimeout: time.Hour}}, time.Now()
	old := now.Add(-24 * time.Hour)
	for name, c := range map[string]struct {
		entries []*hraft.Log
		want    bool
	}{
		"a member that catches up":       {[]*hraft.Log{{Index: 5, AppendedAt: old}, {Index: 6, AppendedAt: now}}, true},
		"the slowest member of the rest": {[]*hraft.Log{{Index: 5, AppendedAt: now}}, false},
		"an entry that the quorum needs": {[]*hraft.Log{{Index: 6, Term: 2, AppendedAt: old}}, false},
		"an entry of an earlier term":    {[]*hraft.Log{{Index: 6, Term: 1, AppendedAt: old}}, true},
		"an entry from the future":       {[]*hraft.Log{{Index: 5, AppendedAt: now.Add(24 * time.Hour)}}, true},
		"a commit broadcast":             {nil, false},
	} {
		if got := transport.isCatchUp(&hraft.AppendEntriesRequest{Term: 2, Entries: c.entries, LeaderCommitIndex: 5}); got != c.want {
			t.Errorf("%s is throttled: %t", name, got)
		}
	}
}
