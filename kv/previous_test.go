// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"testing"
)

func leaseKey(i int) []byte { return fmt.Appendf(nil, "/registry/leases/kube-node-lease/node-%07d", i) }

// renewLeases updates some keys, each in a revision of its own.
func renewLeases(t testing.TB, s *Store, keys int) {
	for i := range keys {
		commit(t, s, func(txn *Txn) { txn.Put(leaseKey(i), make([]byte, 350), 0) })
	}
}

// The keys are too many for the generations of the record cache, so the ring has them.
func TestPrevious_TravelsWithEventsOnceItIsWanted(t *testing.T) {
	const keys = 100
	s := newStore(t)
	limitRecordCache(s, 4<<10, defaultRecordCacheBytes)
	for _, want := range []bool{false, true} {
		renewLeases(t, s, keys)
		renewLeases(t, s, keys)
		key, rev := leaseKey(keys-1), s.Revision()
		if got := s.events.Previous(key, rev) != nil; got != want {
			t.Errorf("revision %d carries its previous record: %t, want %t", rev, got, want)
		}
		if r, err := s.Previous(key, rev); err != nil || r.ModRevision() != rev-keys || len(r.Value()) != 350 {
			t.Errorf("before revision %d: %x, %v", rev, r, err)
		}
	}
}

func BenchmarkPrevious(b *testing.B) {
	const keys, cached = 50_000, 10_000
	s, err := Open(Options{Dir: b.TempDir()})
	if err != nil {
		b.Fatal(err)
	}
	defer s.Close()
	s.recordCache.WantPrevious()
	for range 3 {
		renewLeases(b, s, keys)
	}
	for name, last := range map[string]int64{"carried": s.Revision(), "looked up": s.Revision() - keys} {
		b.Run(name, func(b *testing.B) {
			for i := 0; b.Loop(); i = (i + 7919) % cached {
				if r, err := s.Previous(leaseKey(keys-1-i), last-int64(i)); r == nil {
					b.Fatal(err)
				}
			}
		})
	}
}
