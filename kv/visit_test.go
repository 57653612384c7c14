// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Members decide by these calls whether to refuse a write. One store commits and
// finishes compactions at once, the other has most changes in its open batch.
func TestVisit_DependsOnlyOnTheHistory(t *testing.T) {
	var stores [2]*Store
	var batches [2]*Batch
	for i := range stores {
		s, err := Open(Options{Dir: "store", FS: vfs.NewMem(), Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		stores[i], batches[i] = s, s.NewBatch()
		t.Cleanup(func() { batches[i].Close(); _ = s.Close() })
	}
	random := rand.New(rand.NewPCG(1, 2))
	key := func() []byte { return fmt.Appendf(nil, "k%02d", random.IntN(40)) }
	for step := range uint64(1000) {
		changed, kind, back := key(), random.IntN(10), random.Int64N(20)
		r := Range{Key: key(), End: [][]byte{nil, key(), {0}}[random.IntN(3)]}
		var visited [2][]string
		for i, b := range batches {
			var compacted <-chan struct{}
			txn := b.Begin()
			switch {
			case kind == 0:
				compacted, _ = b.Compact(b.Revision() - back) // nil if it is compacted already
			case kind < 5:
				txn.Delete(Range{Key: changed}, false)
			default:
				txn.Put(changed, fmt.Append(nil, step), 0)
			}
			txn.End()
			if i == 0 || step%97 == 0 {
				if err := b.Commit(step + 1); err != nil {
					t.Fatal(err)
				}
				b.Close()
				batches[i] = stores[i].NewBatch()
				if i == 0 && compacted != nil {
					<-compacted
				}
			}
			visited[i] = visitAll(t, batches[i].Begin().Visit, r, max(batches[i].Revision()-back%5, batches[i].compacted))
		}
		committed := visitAll(t, stores[0].Visit, r, max(stores[0].Revision()-back%5, stores[0].Compacted()))
		if !slices.Equal(visited[0], visited[1]) || !slices.Equal(visited[0], committed) {
			t.Fatalf("step %d, %q:\n%q in a new batch\n%q in a long one\n%q in the store", step, r, visited[0], visited[1], committed)
		}
	}
}

func visitAll(t *testing.T, visit func(Range, int64, func(Visited) error) error, r Range, rev int64) (keys []string) {
	t.Helper()
	err := visit(r, rev, func(k Visited) (err error) {
		var record Record
		if k.Exists {
			record, err = k.Record()
		}
		keys = append(keys, fmt.Sprintf("%s=%x", k.Key, record))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return keys
}
