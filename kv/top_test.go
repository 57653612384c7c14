// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/compressed"
)

func TestRange_SortedOrFilteredReservesAboutItsLimit(t *testing.T) {
	const keys, limit, valueBytes = 300, 7, 2 * compressed.MinLen
	s, random := newStore(t), rand.New(rand.NewPCG(1, 2))
	values := [][]byte{compressible(random, valueBytes), compressible(random, valueBytes/2), []byte("small")}
	for range 4 { // few revisions and values, so that most records tie
		commit(t, s, func(txn *Txn) {
			for _, i := range random.Perm(keys)[:keys/2] {
				if key, value := fmt.Appendf(nil, "k%03d", i), values[random.IntN(3)]; len(value) == valueBytes {
					txn.PutCompressed(key, compressed.Compress(value), 0)
				} else {
					txn.Put(key, value, 0)
				}
			}
		})
	}
	for target := range pb.RangeRequest_SortTarget(5) {
		for _, o := range []ReadOptions{{SortOrder: pb.RangeRequest_ASCEND}, {SortOrder: pb.RangeRequest_DESCEND}, {MinMod: 3}} {
			o.SortTarget = target
			all, err := s.Range(everything, o)
			if err != nil {
				t.Fatal(err)
			}
			reserved := 0
			o.Limit, o.Reserve = limit, func(bytes int) error {
				reserved += bytes
				return nil
			}
			got, err := s.Range(everything, o)
			if err != nil || !got.More || got.Count != all.Count || !reflect.DeepEqual(got.Records, all.Records[:limit]) {
				t.Errorf("%+v: the result is not the beginning of the whole: %v", o, err)
			}
			held := 0
			for _, r := range got.Records {
				held += len(r)
			}
			if reserved < held || reserved > 3*limit*valueBytes {
				t.Errorf("%+v: reserved %d bytes for %d", o, reserved, held)
			}
			full := errors.New("full")
			o.Reserve = func(int) error { return full }
			if _, err := s.Range(everything, o); !errors.Is(err, full) {
				t.Errorf("%+v without memory: %v", o, err)
			}
		}
	}
}

// newChurnedStore has keys with up to 3*versionSteps versions, of which some are tombstones.
func newChurnedStore(t *testing.T) *Store {
	t.Helper()
	s, random := newStore(t), rand.New(rand.NewPCG(1, 2))
	for round := range 3 * versionSteps {
		commit(t, s, func(txn *Txn) {
			for i := range 60 {
				key := fmt.Appendf(nil, "k%02d", i)
				switch chance := random.IntN(3 * versionSteps); {
				case chance > i%(3*versionSteps):
				case random.IntN(3) == 0:
					txn.Delete(Range{Key: key}, false)
				default:
					txn.Put(key, []byte{byte(round)}, 0)
				}
			}
		})
	}
	return s
}

func TestRange_LastKeysAreTheEndOfTheWholeAtEveryRevision(t *testing.T) {
	s := newChurnedStore(t)
	for _, r := range []Range{everything, {Key: []byte("k10"), End: []byte("k40")}} {
		for rev := int64(2); rev <= s.Revision(); rev++ {
			o := ReadOptions{Revision: rev, SortOrder: pb.RangeRequest_DESCEND}
			all, err := s.Range(r, o)
			if err != nil {
				t.Fatal(err)
			}
			for o.Limit = 1; o.Limit <= all.Count; o.Limit++ {
				got, err := s.Range(r, o)
				if err != nil || got.More != (o.Limit < all.Count) || got.Count != all.Count ||
					!reflect.DeepEqual(got.Records, all.Records[:o.Limit]) {
					t.Fatalf("%q, %+v: the result is not the beginning of the whole: %v", r, o, err)
				}
			}
		}
	}
}

func TestRange_LastKeysPassDeletedOnesWithoutSeeks(t *testing.T) {
	const deleted = 100
	s := newStore(t)
	commit(t, s, func(txn *Txn) {
		txn.Put([]byte("a"), nil, 0)
		for i := range deleted {
			txn.Put(fmt.Appendf(nil, "b%03d", i), nil, 0)
		}
	})
	commit(t, s, func(txn *Txn) { txn.Delete(Range{Key: []byte("b"), End: []byte("c")}, false) })
	it, err := s.source().keysIter(everything)
	if err != nil {
		t.Fatal(err)
	}
	defer it.Close()
	span, err := it.spanOfLast(1, s.Revision(), func() error { return nil })
	if err != nil || string(span.Key) != "a" || string(span.End) != "a\x00" {
		t.Errorf("got %q, %v", span, err)
	}
	if seeks := it.Stats().ReverseSeekCount[pebble.InterfaceCall]; seeks > 1 {
		t.Errorf("%d seeks for %d deleted keys", seeks, deleted)
	}
}
