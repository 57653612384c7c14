// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"math"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func entries(sizes ...int) (list []*hraft.Log) {
	for i, size := range sizes {
		list = append(list, &hraft.Log{Index: uint64(11 + i), Data: make([]byte, size)})
	}
	return list
}

// A follower commits up to the index in a message, whatever its log contains
// there.
func TestTrimRequest_LimitsTheCommitIndex(t *testing.T) {
	const all = math.MaxUint64
	for name, c := range map[string]struct {
		entries                           []*hraft.Log
		claimed, unsettled, count, claims uint64
	}{
		"all of it is committed":     {entries(1, 1), 12, all, 2, 12},
		"less is committed":          {entries(1, 1), 11, all, 2, 11},
		"more was committed since":   {entries(1, 1), 20, all, 2, 12},
		"nothing but what is before": {nil, 20, all, 0, 10},
		"what was cut off":           {entries(1, maxMessageBytes, 1), 13, all, 1, 11},
		"less is on the own disk":    {entries(1, 1), 12, 12, 2, 11},
		"one large entry":            {entries(maxMessageBytes + 1), 11, all, 1, 11},
	} {
		args := &hraft.AppendEntriesRequest{PrevLogEntry: 10, Entries: c.entries, LeaderCommitIndex: c.claimed}
		trimRequest(args, maxMessageBytes, c.unsettled)
		if args.LeaderCommitIndex != c.claims || uint64(len(args.Entries)) != c.count {
			t.Errorf("%s: %d entries, %d committed, want %d and %d",
				name, len(args.Entries), args.LeaderCommitIndex, c.count, c.claims)
		}
	}
}

func asConfigured(_ hraft.ServerID, address hraft.ServerAddress) string { return string(address) }
