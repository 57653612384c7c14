// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/kv/internal/codec"
)

func record(key string, version int64, valueBytes int) codec.Stored {
	return codec.Stored(codec.NewRecord([]byte(key), make([]byte, valueBytes), 2, version+1, version, 0))
}

func commit(c *Records, key string, r codec.Stored) {
	c.AddCommitted(map[string]codec.Versions{key: {Newest: codec.Version{Main: 2, Record: r}}})
}

func TestCache_IsLimitedInSize(t *testing.T) {
	const limit, indexEntry = 64 << 10, 21
	c := NewRecords(limit)
	for i := range 10_000 {
		read, written := fmt.Sprint("read", i), fmt.Sprint(i)
		c.AddRead(c.generation, []byte(read), record(read, 1, i%2*i))
		commit(c, written, record(written, 2, 0))
		if size := cap(c.ring.memory) + indexEntry*len(c.ring.positions); size > limit {
			t.Fatalf("the cache has %d bytes, want %d at most", size, limit)
		}
	}
}

func TestCache_DoesNotGrowWithCreatedKeys(t *testing.T) {
	c := NewRecords(1 << 20)
	commit(c, "k", record("k", 1, 10))
	if size := cap(c.ring.memory); size > 0 {
		t.Errorf("a new key takes %d bytes", size)
	}
	commit(c, "k", record("k", 2, 10))
	if r, _ := c.Find([]byte("k"), false); r.Head().Version() != 2 {
		t.Errorf("an updated key has the record %x", r)
	}
}

func TestAddRead_IgnoresARecordThatWasReplacedMeanwhile(t *testing.T) {
	for name, replace := range map[string]func(*Records){
		"deleted": func(c *Records) { commit(c, "k", nil) },
		"updated": func(c *Records) { commit(c, "k", record("k", 2, 1000)) },
		"reset":   (*Records).Reset,
	} {
		c := NewRecords(1 << 20)
		_, generation := c.Find([]byte("k"), false)
		replace(c)
		c.AddRead(generation, []byte("k"), record("k", 1, 10))
		if r, _ := c.Find([]byte("k"), true); r.Head().Version() == 1 {
			t.Errorf("%s: the old record is cached", name)
		}
	}
}
