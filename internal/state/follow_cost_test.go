// SPDX-License-Identifier: Apache-2.0

package state

import (
	"testing"

	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

func TestReplayCost_CountsOnlyKeysAndNewLeases(t *testing.T) {
	m, key := withLeasedKeys(t, 0, 1, true), []byte("key")
	put := kv.Change{Main: 3, Key: key, Record: kv.NewRecord(key, make([]byte, 1000), 3, 3, 1, 0)}
	del := kv.Change{Main: 4, Key: key, Deleted: true}
	putCost, deleteCost := keyOverhead+len(put.Record), deletedKeyCost(key)+3
	for name, c := range map[string]struct {
		command []byte
		growth  int
		deletes int64
	}{
		"a put":           {ReplayCommand(2, []kv.Change{put}), putCost, 0},
		"a delete":        {ReplayCommand(2, []kv.Change{del}), 0, deleteCost},
		"both, in a gap":  {PartialReplayCommand(2, []kv.Change{put, del}), putCost, deleteCost},
		"a new lease":     {ReplayLeasesCommand([]lease.Lease{{ID: 2, TTL: 10}}, nil), LeaseCost, 0},
		"an owned lease":  {ReplayLeasesCommand([]lease.Lease{{ID: 2, TTL: 10, Owner: "ann"}}, nil), LeaseCost, 0},
		"other leases":    {ReplayLeasesCommand([]lease.Lease{{ID: 1, TTL: 10}}, []int64{3}), 0, 0},
		"users and roles": {ReplayRulesCommand(auth.Content{}), 0, 0},
		"a compaction":    {CompactReplayCommand(2), 0, 0},
		"the take-over":   {TakeOverCommand(), 0, 0},
		"nothing":         {nil, 0, 0},
	} {
		if growth, deletes := m.ReplayCost(c.command); growth != c.growth || deletes != c.deletes {
			t.Errorf("%s costs %d and %d, want %d and %d", name, growth, deletes, c.growth, c.deletes)
		}
	}
}
