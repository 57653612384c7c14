// SPDX-License-Identifier: Apache-2.0

package keyset

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func newArena(t *testing.T, limit int) *Arena {
	a := NewArena(limit, func() (File, error) { return os.Create(filepath.Join(t.TempDir(), "keys")) })
	t.Cleanup(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	return a
}

func numbered(a *Arena, keys int) *List {
	l := a.NewList()
	for i := range keys {
		l.Add(fmt.Appendf(nil, "key-%06d", i), int64(i))
	}
	l.Seal()
	return l
}

func TestArena_ReusesReleasedSpace(t *testing.T) {
	a := newArena(t, 4<<10)
	first := numbered(a, 10_000)
	size := a.size
	first.Release()
	if again := numbered(a, 10_000); again.InMemory() || a.size != size {
		t.Errorf("the file has grown from %d to %d bytes", size, a.size)
	}
}

func TestArena_DetectsACorruptBlock(t *testing.T) {
	a := newArena(t, 0)
	l := numbered(a, 10)
	if _, err := a.file.WriteAt([]byte("x"), 3); err != nil {
		t.Fatal(err)
	}
	if l.Reader().Next() || a.Err() == nil {
		t.Errorf("the block was read: %v", a.Err())
	}
}
