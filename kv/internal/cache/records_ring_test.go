// SPDX-License-Identifier: Apache-2.0

package cache

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"github.com/cleatd/cleat/kv/internal/codec"
)

func TestRing_HasOnlyTheNewestRecords(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		r := newRing(int64(rng.IntN(200 << 10)))
		if hash := r.hash; seed%2 == 0 { // many keys have the same
			r.hash = func(key []byte) uint32 { return hash(key) % 500 }
		}
		newest := map[string]codec.Record{}
		hits := 0
		for i := range 20_000 {
			key := fmt.Append(nil, "key", rng.IntN(2000))
			switch rng.IntN(4) {
			case 0:
				want, headOnly := newest[string(key)], rng.IntN(2) == 0
				if got := r.get(key, headOnly); got != nil {
					hits++
					if !bytes.Equal(got, want) && !(headOnly && bytes.Equal(got, codec.Record(codec.Stored(want).CloneWithoutValue()))) {
						t.Fatalf("seed %d, step %d: %s has the record %x, want %x", seed, i, key, got, want)
					}
				} else if want != nil && len(want) <= MaxRecord && rng.IntN(2) == 0 {
					r.set(key, codec.Stored(want)) // after a read
				}
			case 1:
				delete(newest, string(key))
				r.replace(key, nil)
			default:
				size := rng.IntN(2 * smallRecord)
				if rng.IntN(50) == 0 {
					size = rng.IntN(2 * MaxRecord)
				}
				record := codec.NewRecord(key, make([]byte, size), 1, int64(i+2), 2, rng.Int64N(2))
				newest[string(key)] = record
				r.replace(key, codec.Stored(record))
				if got := r.get(key, len(record) > smallRecord).Head(); got.ModRevision() != int64(i+2) || got.Lease() != record.Lease() {
					t.Fatalf("seed %d, step %d: %s has the record %x after %x was put", seed, i, key, got, record)
				}
			}
		}
		if hits == 0 {
			t.Errorf("seed %d: no record was found", seed)
		}
	}
}

// New records overwrite the oldest, however often, and nothing is left of those.
func TestRing_KeepsAsMuchAsFits(t *testing.T) {
	const entry = 64
	r := newRing(1 << 20)
	r.hash = func(key []byte) uint32 { return crc32.ChecksumIEEE(key) } // which differs for all these keys
	name := func(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }
	for i := range 100_000 {
		r.replace(name(i), codec.Stored(codec.NewRecord(name(i), make([]byte, entry-ringHeader-4-10), 1, 2, 2, 0)))
	}
	kept := 0
	for i := range 100_000 {
		if r.get(name(i), false) != nil {
			kept++
		}
	}
	if least := 1<<20/entry - 200; kept < least || kept > 1<<20/40 || len(r.positions) > kept {
		t.Errorf("%d records are found, and %d have a position; want %d or a few more", kept, len(r.positions), least)
	}
	for i := 100_000 - kept; i < 100_000; i++ {
		if r.get(name(i), false) == nil {
			t.Fatalf("record %d is missing although older ones are found", i)
		}
	}
}
