// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"errors"
	"math"
	"reflect"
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
		if _, err := trimRequest(args, maxMessageBytes, c.unsettled, func(*hraft.Log) error { return nil }); err != nil {
			t.Fatal(err)
		}
		if args.LeaderCommitIndex != c.claims || uint64(len(args.Entries)) != c.count {
			t.Errorf("%s: %d entries, %d committed, want %d and %d",
				name, len(args.Entries), args.LeaderCommitIndex, c.count, c.claims)
		}
	}
}

// A follower would store and acknowledge an entry without its data.
func TestTrimRequest_KeepsOnlyCompleteEntries(t *testing.T) {
	const limit, unreadable = 10, -1
	for name, c := range map[string]struct {
		sizes       []int
		kept, reads int
		err         error
	}{
		"all fit":                {[]int{3, 3, 3}, 3, 3, nil},
		"the second is too much": {[]int{3, 8, 1}, 1, 2, nil},
		"two fill the message":   {[]int{3, 7, 1}, 2, 2, nil},
		"one large entry":        {[]int{11, 1, 1}, 1, 1, nil},
		"a deleted entry":        {[]int{3, unreadable, 1}, 0, 2, hraft.ErrLogNotFound},
	} {
		args, reads := &hraft.AppendEntriesRequest{PrevLogEntry: 10, Entries: entries(0, 0, 0)}, 0
		_, err := trimRequest(args, limit, math.MaxUint64, func(l *hraft.Log) error {
			reads++
			size := c.sizes[l.Index-11]
			if size == unreadable {
				return hraft.ErrLogNotFound
			}
			l.Data = make([]byte, size)
			return nil
		})
		if !errors.Is(err, c.err) || reads != c.reads {
			t.Errorf("%s: %v after %d reads, want %v after %d", name, err, reads, c.err, c.reads)
		}
		if err == nil && !reflect.DeepEqual(args.Entries, entries(c.sizes[:c.kept]...)) {
			t.Errorf("%s: the %d entries do not have the sizes %v", name, len(args.Entries), c.sizes[:c.kept])
		}
	}
}

func asConfigured(_ hraft.ServerID, address hraft.ServerAddress) string { return string(address) }
