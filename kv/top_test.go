// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"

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
