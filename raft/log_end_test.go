// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"path/filepath"
	"testing"
)

func TestLogEnd_TermCountsBeforeIndex(t *testing.T) {
	ordered := []LogEnd{{}, {Term: 2, Index: 5}, {Term: 2, Index: 900}, {Term: 3, Index: 6}}
	for i, newer := range ordered[1:] {
		if older := ordered[i]; newer.Compare(older) <= 0 || older.Compare(newer) >= 0 || newer.Compare(newer) != 0 {
			t.Errorf("%+v is not newer than %+v", newer, older)
		}
	}
}

func TestLogEnd_IsTheSameRunningStoppedAndRecovered(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c, _ := uncommittedTail(t, kind)
			m := c.start(3)
			running, err := m.LogEnd()
			if s := m.Status(); err != nil || running != (LogEnd{Term: s.Term, Index: s.Last}) {
				t.Fatalf("%+v, %v; the status is %+v", running, err, s)
			}
			c.kill(3)
			o := config(filepath.Join(c.dir, address(3)))
			o.LogStore = kind
			if stopped, err := ReadLogEnd(o); err != nil || stopped != running {
				t.Errorf("stopped: %+v, %v, want %+v", stopped, err, running)
			}
			r, err := c.recover(func(*Config) {}, nil)
			if err != nil || (LogEnd{Term: r.LastTerm, Index: r.Last}) != running {
				t.Fatalf("recovery %+v, %v, want %+v", r, err, running)
			}
			if end, err := ReadLogEnd(o); err != nil || end.Index != r.Index {
				t.Errorf("with an empty log: %+v, %v, want index %d", end, err, r.Index)
			}
		})
	}
}
