// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cleatd/cleat/internal/compressed"
)

// Otherwise slow readers of one large value would each hold a copy that no quota counts.
func TestGet_ReservesALargeCopy(t *testing.T) {
	s, key, random := newStore(t), []byte("k"), rand.New(rand.NewPCG(1, 1))
	for _, compress := range []bool{true, false} {
		value := compressible(random, 100<<10)
		commit(t, s, func(txn *Txn) {
			if compress {
				txn.PutCompressed(key, compressed.Compress(value), 0)
			} else {
				txn.Put(key, value, 0)
			}
		})
		refused := errors.New("no memory")
		if _, err := s.Range(Range{Key: key}, ReadOptions{Reserve: func(int) error { return refused }}); !errors.Is(err, refused) {
			t.Errorf("compressed: %t: %v without memory", compress, err)
		}
		for range 2 {
			reserved := 0
			r, err := s.Range(Range{Key: key}, ReadOptions{Reserve: func(n int) error { reserved += n; return nil }})
			if err != nil || !bytes.Equal(r.Records[0].Value(), value) || r.Frames == nil || reserved < len(value) {
				t.Fatalf("compressed: %t: %d frames, %d bytes reserved, %v; want a copy of the value", compress, len(r.Frames), reserved, err)
			}
			for _, frame := range r.Frames {
				clear(frame) // the caller recycles it
			}
		}
	}
}

func TestGet_DoesNotCacheWhatWasReplacedWhileItWasExpanded(t *testing.T) {
	s, key := newStore(t), []byte("k")
	value := compressed.Compress(compressible(rand.New(rand.NewPCG(1, 1)), 100<<10))
	replace := func(int) error {
		commit(t, s, func(txn *Txn) { txn.PutCompressed(key, value, 0) })
		return nil
	}
	_ = replace(0)
	for want := int64(2); want < 5; want++ {
		if r, err := s.Range(Range{Key: key}, ReadOptions{Reserve: replace}); err != nil || r.Records[0].ModRevision() != want {
			t.Fatalf("got %.20x, %v; want revision %d", r.Records, err, want)
		}
	}
}
