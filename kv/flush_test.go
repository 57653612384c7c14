// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// While writes fill one memtable after another, FlushSoon causes no flush of its own.
// After the last write it does. The time is virtual.
func TestFlushSoon_WaitsForTheFlushesOfWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const memtable, size = 256 << 10, 10 << 10
		fs := vfs.NewCrashableMem()
		s, err := Open(Options{Dir: "db", FS: fs, MemtableBytes: memtable})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		const writes = 4000
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := range uint64(writes) {
				put(t, s, i+1, fmt.Sprint(i%100), strings.Repeat("v", size))
				time.Sleep(time.Millisecond)
			}
		}()
		time.Sleep(writes / 4 * time.Millisecond)
		flushed := func() (flushes, filled int64) {
			return s.db.Metrics().Flush.Count, s.db.CommittedBytes() / memtable
		}
		flushesBefore, filledBefore := flushed()
		calls := int64(0)
		check := func() {
			covered := s.AppliedIndex()
			if err := s.FlushSoon(); err != nil {
				t.Fatal(err)
			}
			calls++
			if s.DurableIndex() < covered {
				t.Fatalf("durable up to entry %d, want %d", s.DurableIndex(), covered)
			}
			crashed := open(t, fs.CrashClone(vfs.CrashCloneCfg{}))
			if got := crashed.AppliedIndex(); got < s.DurableIndex() {
				t.Errorf("a crash leaves entry %d of %d", got, s.DurableIndex())
			}
			if err := crashed.Close(); err != nil {
				t.Fatal(err)
			}
		}
		for s.AppliedIndex() < writes*3/4 {
			check()
			time.Sleep(memtableFillTime / 100)
		}
		flushes, filled := flushed()
		flushes, filled = flushes-flushesBefore, filled-filledBefore
		if calls < 20 || flushes > filled+filled/5 {
			t.Errorf("%d flushes of %d full memtables, with %d calls", flushes, filled, calls)
		}
		t.Log(flushes, "flushes,", filled, "full memtables,", calls, "calls")
		<-done
		start := time.Now()
		check()
		if waited := time.Since(start); waited > memtableFillTime {
			t.Errorf("waited for %v after the last write", waited)
		}
	})
}
