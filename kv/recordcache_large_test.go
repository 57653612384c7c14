// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"fmt"
	"testing"
)

func largeVersion(key []byte, rev int64) version {
	return version{rev, storedRecord(NewRecord(key, bytes.Repeat([]byte("v"), maxCachedRead), rev, rev, 1, 0))}
}

func TestLargeRecords_AreCachedFromTheFirstReadUntilFullThenFromTheSecond(t *testing.T) {
	const fitting = 4
	c := newRecordCache(largeRecordShare * (fitting + 1) * maxCachedRead)
	cachedAfterRead := func(i int) bool {
		key := fmt.Append(nil, "key", i)
		read := largeVersion(key, 2)
		c.addRead(c.generation, key, read)
		clear(read.record) // its frame is reused
		v, known, _ := c.find(key, false)
		if known && !bytes.Equal(v.record, largeVersion(key, 2).record) {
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
	commit := func(v version) func(*recordCache) {
		return func(c *recordCache) { c.addCommitted(map[string]pendingVersions{string(key): {newest: v}}) }
	}
	for name, change := range map[string]func(*recordCache){
		"put": commit(largeVersion(key, 3)), "delete": commit(version{main: 3}), "restore": (*recordCache).reset,
	} {
		c := newRecordCache(1 << 20)
		began := c.generation
		for _, step := range []func(*recordCache){func(*recordCache) {}, change, (*recordCache).dropLocked} {
			step(c)
			c.addRead(began, key, largeVersion(key, 2))
			c.addRead(began, key, largeVersion(key, 2))
		}
		if v, known, _ := c.find(key, false); known {
			t.Errorf("revision %d is cached after a %s", v.main, name)
		}
	}
}

func TestLargeRecords_AreLimitedInSize(t *testing.T) {
	const limit = 20 * maxCachedRead
	c := newRecordCache(largeRecordShare * limit)
	for i := range 2000 {
		key := fmt.Append(nil, "key", i/2)
		c.addRead(c.generation, key, largeVersion(key, 2))
	}
	for range 2 {
		c.addRead(c.generation, []byte("huge"), version{2, make(storedRecord, limit)})
	}
	kept := 0
	for _, e := range c.large.entries {
		kept += len(e.record)
	}
	if kept >= limit || kept < limit*3/4 {
		t.Errorf("%d bytes are cached, want a little less than %d", kept, limit)
	}
}
