// SPDX-License-Identifier: Apache-2.0

package recordcache

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cleatd/cleat/kv/internal/codec"
)

func largeVersion(key []byte, rev int64) codec.Version {
	return codec.Version{Main: rev, Record: codec.Stored(codec.NewRecord(key, bytes.Repeat([]byte("v"), MaxSmallRead), rev, rev, 1, 0))}
}

func TestLargeRecords_AreCachedFromTheFirstReadUntilFullThenFromTheSecond(t *testing.T) {
	const fitting = 4
	c := New(LimitsFor(largeRecordShare * (fitting + 1) * MaxSmallRead))
	cachedAfterRead := func(i int) bool {
		key := fmt.Append(nil, "key", i)
		read := largeVersion(key, 2)
		c.AddRead(c.generation, key, read)
		clear(read.Record) // its frame is reused
		v, known, _ := c.Find(key, false)
		if known && !bytes.Equal(v.Record, largeVersion(key, 2).Record) {
			t.Errorf("%s is not cached as it was read", key)
		}
		return known
	}
	for i := range 2 * fitting {
		if got, want := cachedAfterRead(i), i < fitting; got != want {
			t.Errorf("key%d is cached after one read: %t, want %t", i, got, want)
		}
	}
	if !cachedAfterRead(2*fitting - 1) {
		t.Error("the last key is not cached after two reads")
	}
}

// Reads that began before the change end after it, too.
func TestLargeRecords_AreDroppedByAChange(t *testing.T) {
	key := []byte("key")
	commit := func(v codec.Version) func(*Cache) {
		return func(c *Cache) { c.AddCommitted(map[string]codec.Versions{string(key): {Newest: v}}) }
	}
	for name, change := range map[string]func(*Cache){
		"put": commit(largeVersion(key, 3)), "delete": commit(codec.Version{Main: 3}), "restore": (*Cache).Reset,
	} {
		c := New(LimitsFor(1 << 20))
		began := c.generation
		for _, step := range []func(*Cache){func(*Cache) {}, change, (*Cache).dropLocked} {
			step(c)
			c.AddRead(began, key, largeVersion(key, 2))
			c.AddRead(began, key, largeVersion(key, 2))
		}
		if v, known, _ := c.Find(key, false); known {
			t.Errorf("revision %d is cached after a %s", v.Main, name)
		}
	}
}

func TestLargeRecords_AreLimitedInSize(t *testing.T) {
	const limit = 20 * MaxSmallRead
	c := New(LimitsFor(largeRecordShare * limit))
	for i := range 2000 {
		key := fmt.Append(nil, "key", i/2)
		c.AddRead(c.generation, key, largeVersion(key, 2))
	}
	for range 2 {
		c.AddRead(c.generation, []byte("huge"), codec.Version{Main: 2, Record: make(codec.Stored, limit)})
	}
	kept := 0
	for _, e := range c.large.entries {
		kept += len(e.record)
	}
	if kept >= limit || kept < limit*3/4 {
		t.Errorf("%d bytes are cached, want a little less than %d", kept, limit)
	}
}
