// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"testing"
)

func changesOf(t *testing.T, v *View) (all []string) {
	t.Helper()
	err := v.Changes(func(c Change) error {
		all = append(all, fmt.Sprintf("%d %s=%s", c.Main, c.Key, c.Record.Value()))
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestView_DoesNotChange(t *testing.T) {
	s := newStore(t)
	put(t, s, 1, "a", "1")
	put(t, s, 2, "b", "2")
	put(t, s, 3, "a", "3")
	v, err := s.View()
	if err != nil {
		t.Fatal(err)
	}
	put(t, s, 4, "a", "4")
	b := s.NewBatch()
	if _, err := b.Compact(5); err != nil {
		t.Fatal(err)
	}
	if err := b.Commit(5); err != nil {
		t.Fatal(err)
	}
	b.Close()
	if got := fmt.Sprint(changesOf(t, v)); got != "[4 a=3 2 a=1 3 b=2]" || v.Revision() != 4 || v.Compacted() != -1 || v.Index() != 3 {
		t.Errorf("%s at revision %d, compacted at %d, index %d", got, v.Revision(), v.Compacted(), v.Index())
	}
	if err := v.Close(); err != nil {
		t.Fatal(err)
	}
	v, err = s.View()
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	if got := fmt.Sprint(changesOf(t, v)); got != "[5 a=4 3 b=2]" { // whether the compactor has run or not
		t.Errorf("after the compaction: %s", got)
	}
}
