// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"testing"

	"github.com/cleatd/cleat/raft"
)

func TestLeaderLog_ProvesOrRefusesAPosition(t *testing.T) {
	type result int
	const (
		proved   result = iota // the data may be deleted
		unproved               // the member is repaired, and its data stays
		refused                // the member is not repaired
	)
	entry := func(term, index uint64) raft.LogEnd { return raft.LogEnd{Term: term, Index: index} }
	end := entry(5, 200)
	for _, c := range []struct {
		name              string
		position, nearest raft.LogEnd
		uncommitted       result // if the position may be uncommitted
		committed         result
	}{
		{"the log has the entry", entry(4, 100), entry(4, 100), proved, proved},
		{"the log ends with the entry", end, end, proved, proved},
		{"the log begins later in the same term", entry(4, 100), entry(4, 150), proved, proved},
		{"the log begins in a later term", entry(4, 100), entry(5, 150), unproved, unproved},
		{"the entry is unreadable", entry(4, 100), entry(0, 100), unproved, unproved},
		{"the first entry is unreadable", entry(4, 100), entry(0, 150), unproved, unproved},
		{"the entry has a later term", entry(4, 100), entry(5, 100), unproved, refused},
		{"the entry has an earlier term", entry(4, 100), entry(3, 100), unproved, refused},
		{"the log begins later, in an earlier term", entry(4, 100), entry(3, 150), unproved, refused},
		{"the member has a longer tail of an earlier term", entry(4, 201), entry(0, 201), unproved, refused},
		{"the member is ahead in the last term", entry(5, 201), entry(0, 201), refused, refused},
		{"the member has a later term", entry(6, 100), entry(4, 100), refused, refused},
	} {
		log := leaderLog{end: end, nearest: c.nearest}
		for committed, want := range map[bool]result{false: c.uncommitted, true: c.committed} {
			got := unproved
			if log.mayLackCommitted(Request{Position: c.position, Committed: committed}) {
				got = refused
			} else if log.contains(c.position) {
				got = proved
			}
			if got != want {
				t.Errorf("%s, committed %t: result %d, want %d", c.name, committed, got, want)
			}
		}
	}
}
