// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// Pebble compacts L0 only if it is fuller than the next level, which may stay a little
// above its target for good.
func TestCompactor_FreesSpaceAboveAnOverfullLevel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 64 << 10
		o := Options{Dir: "db", FS: vfs.NewMem(), TableBytes: 8 * size, MemtableBytes: 32 << 20}
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		keys, value, chance := 0, make([]byte, size), rand.NewChaCha8([32]byte{})
		fillL0 := func(values int) {
			for range engine.L0CompactionFiles {
				for range values / engine.L0CompactionFiles {
					keys++
					_, _ = chance.Read(value) // never fails
					put(t, s, uint64(keys), fmt.Sprint(keys), string(value))
				}
				if err := s.Flush(); err != nil {
					t.Fatal(err)
				}
			}
			<-time.After(2 * engine.IdleCheckInterval)
		}
		fillL0(320)
		if err := s.db.Compact(t.Context(), []byte{0, 0}, []byte{0xff, 0}, false); err != nil {
			t.Fatal(err)
		}
		fillL0(32) // the target of L5
		if m := s.db.Metrics(); m.Levels[0].Sublevels > 0 || m.Levels[5].FillFactor <= 1 {
			t.Fatalf("want an empty L0 above an overfull L5:\n%s", m)
		}
		b := s.NewBatch()
		defer b.Close()
		txn := b.Begin()
		for i := range keys {
			txn.Delete(Range{Key: fmt.Append(nil, i+1)}, false)
		}
		done, err := b.Compact(txn.End())
		if err == nil {
			err = b.Commit(uint64(keys + 1))
		}
		if err != nil {
			t.Fatal(err)
		}
		<-done
		<-time.After(2 * engine.IdleCheckInterval)
		if m := s.db.Metrics(); m.BlobFiles.LiveSize > uint64(keys*size/2) {
			t.Errorf("%d of %d values still take space:\n%s", m.BlobFiles.LiveSize/size, keys, m)
		}
	})
}
