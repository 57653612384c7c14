// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"maps"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

func TestDeleteKeys_ReadsOnlyRecordsWithLeases(t *testing.T) {
	var reads atomic.Int64
	s := open(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileReadAt && isBlob(op.Path) {
			reads.Add(1)
		}
		return nil
	})))
	defer s.Close()
	putAll := func(txn *Txn, leases map[string]int64) {
		for key, lease := range leases {
			txn.Put([]byte(key), []byte("value"), lease)
		}
	}
	commit(t, s, func(txn *Txn) { putAll(txn, map[string]int64{"a1": 0, "a2": 1, "b1": 0, "b2": 0, "b3": 3, "b4": -4}) })
	commit(t, s, func(txn *Txn) { putAll(txn, map[string]int64{"a2": 0, "b1": 1}) })
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	reads.Store(0)
	detached := map[string]int64{}
	detach := func(key []byte, lease int64) { detached[string(key)] = lease }
	commit(t, s, func(txn *Txn) {
		if n := txn.DeleteKeys(Range{Key: []byte("a"), End: []byte("b")}, detach); n != 2 || reads.Load() > 0 {
			t.Errorf("%d keys without a lease deleted with %d reads of blob files, want 2 with none", n, reads.Load())
		}
		putAll(txn, map[string]int64{"b2": 2, "b3": 0})
		txn.DeleteKeys(everything, detach)
	})
	if want := map[string]int64{"b1": 1, "b2": 2, "b4": -4}; !maps.Equal(detached, want) || reads.Load() == 0 {
		t.Errorf("detached %v with %d reads of blob files, want %v with some", detached, reads.Load(), want)
	}
}
