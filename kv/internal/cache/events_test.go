// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"testing"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/codec"
)

var everything = keyrange.Of(nil, []byte{0})

// put appends a revision with one put of 1000 bytes.
func put(c *Events, key string, main, version int64) {
	record := codec.NewRecord([]byte(key), make([]byte, 1000), 2, main, version, 0)
	c.Append([]Event{NewEvent([]byte(key), main, false, codec.Stored(record))}, main)
}

func TestCache_MissesOnceARevisionIsEvicted(t *testing.T) {
	for retained, first := range map[int64]int64{0: 6, 3: 3} {
		c := NewEvents(2500, 2) // for two revisions
		c.Retain(retained)
		for main := int64(2); main <= 7; main++ {
			put(c, "k", main, main-1)
		}
		if _, _, ok := c.Read(everything, first-1, 7, 1<<20, nil); ok {
			t.Errorf("retained from %d: revision %d is cached", retained, first-1)
		}
		if events, next, ok := c.Read(everything, first, 7, 1<<20, nil); !ok || next != 8 || int64(len(events)) != 8-first {
			t.Errorf("retained from %d: %d events from revision %d up to %d, cached: %t", retained, len(events), first, next, ok)
		}
	}
}

func TestCountDelta_IsUnknownUnlessAllEventsCount(t *testing.T) {
	c := NewEvents(1<<20, 2)
	put(c, "a", 2, 1)
	put(c, "b", 3, 1)
	put(c, "b", 4, 2)
	c.Append([]Event{NewEvent([]byte("a"), 5, true, nil)}, 5)
	if keys, ok := c.CountDelta(everything, 2, 5); keys != 1 || !ok {
		t.Errorf("%d keys, known: %t; want 1", keys, ok)
	}
	c.MarkUncountable(3)
	for _, revisions := range [][2]int64{{1, 5}, {3, 5}, {4, 6}} {
		if _, ok := c.CountDelta(everything, revisions[0], revisions[1]); ok {
			t.Errorf("the revisions %d are counted", revisions)
		}
	}
}
