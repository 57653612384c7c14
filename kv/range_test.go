// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// A read calls Reserve before it allocates memory, and regularly while it only
// counts keys. An error ends it.
func TestRange_ReservesMemoryBeforeUse(t *testing.T) {
	s := newStore(t)
	const keys = 4 * keysPerCheck
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	for i := range keys {
		txn.Put(fmt.Appendf(nil, "k%06d", i), []byte(strings.Repeat("v", 1<<10)), 0)
	}
	txn.End()
	if err := b.Commit(1); err != nil {
		t.Fatal(err)
	}
	all, enough := Range{Key: []byte("k"), End: []byte("l")}, errors.New("enough")
	asked, steps := 0, 0
	step := func(bytes int) error {
		asked, steps = asked+bytes, steps+1
		return nil
	}
	r, err := s.Range(all, ReadOptions{FramesOnly: true, Reserve: step})
	has := 0
	for _, frame := range r.Frames {
		has += cap(frame)
	}
	if err != nil || has != asked || has < keys<<10 {
		t.Errorf("reserved %d bytes, used %d, %v", asked, has, err)
	}
	asked, steps = 0, 0
	if r, err := s.Range(all, ReadOptions{CountOnly: true, Reserve: step}); err != nil || r.Count != keys || asked != 0 || steps != keys/keysPerCheck {
		t.Errorf("counted %d keys of %d, reserved %d bytes in %d calls, %v", r.Count, keys, asked, steps, err)
	}
	taken := 0
	_, err = s.Range(all, ReadOptions{Reserve: func(bytes int) error {
		taken += bytes
		if taken > 100<<10 {
			return enough
		}
		return nil
	}})
	if !errors.Is(err, enough) || taken > 400<<10 {
		t.Errorf("took %d bytes, %v", taken, err)
	}
	pieces := 0
	err = s.Stream(all, ReadOptions{Reserve: step}, func(r Result) error {
		size := 0
		for _, record := range r.Records {
			size += len(record)
		}
		pieces++
		if size > 2*chunkTarget {
			t.Errorf("a piece has %d bytes", size)
		}
		return nil
	})
	if err != nil || pieces < 2 {
		t.Errorf("%d pieces, %v", pieces, err)
	}
}
