// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// wholeSyncs counts the whole syncs of a file, and fails the first.
type wholeSyncs struct {
	*os.File
	count int
}

func (f *wholeSyncs) Sync() error {
	f.count++
	if f.count == 1 {
		return errors.New("no space for the name")
	}
	return f.File.Sync()
}

func TestDataFile_SyncsTheWholeFileOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "segment")
	created, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	whole := &wholeSyncs{File: created}
	f, err := newDataFile(whole, path)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); err == nil {
		t.Error("the error of a whole sync is lost")
	}
	for range 3 {
		if err := f.Sync(); err != nil {
			t.Fatal(err)
		}
	}
	if whole.count != 2 {
		t.Errorf("%d whole syncs, want the one that failed and another", whole.count)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if err := f.Sync(); !errors.Is(err, os.ErrClosed) || !strings.Contains(err.Error(), path) {
		t.Errorf("a sync of a closed file: %v, want an error with its name", err)
	}
}

func TestOS_SegmentsAreDataFiles(t *testing.T) {
	dir := t.TempDir()
	disk := new(OS)
	created, err := disk.Create(dir, "segment", 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	defer created.Close()
	opened, err := disk.OpenWriter(dir, "segment")
	if err != nil {
		t.Fatal(err)
	}
	defer opened.Close()
	for _, f := range []any{created, opened} {
		if _, ok := f.(*dataFile); !ok {
			t.Errorf("a segment is a %T", f)
		}
	}
	if _, err := disk.Create(dir, "segment", 0); !errors.Is(err, os.ErrExist) {
		t.Errorf("a second segment of the same name: %v", err)
	}
	if _, err := disk.OpenWriter(dir, "missing"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a missing segment: %v", err)
	}
}

// countedWrites counts the bytes that are written to a file.
type countedWrites struct {
	*os.File
	bytes int
}

func (f *countedWrites) WriteAt(b []byte, offset int64) (int, error) {
	f.bytes += len(b)
	return f.File.WriteAt(b, offset)
}

// The segment has entries from before a restart. They stay, and so does its size, by
// which a start knows a full one.
func TestDataFile_FillsBlocksAheadOfSmallWrites(t *testing.T) {
	const size = 3*fillBlocks*blockBytes + 100
	for name, c := range map[string]struct {
		writes []int // sizes, repeated
		fills  bool
	}{
		"small writes":                          {[]int{368, 8, 1000}, true},
		"whole blocks":                          {[]int{blockBytes}, true},
		"large writes":                          {[]int{blockBytes + 8}, false},
		"small ones between large":              {[]int{368, 368, 2 * blockBytes}, false},
		"a large one over the end of the zeros": {append(slices.Repeat([]int{368}, fillBlocks), (fillBlocks+2)*blockBytes), true},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "segment")
			created, err := os.Create(path)
			if err != nil {
				t.Fatal(err)
			}
			defer created.Close()
			want := bytes.Repeat([]byte("entries "), size)[:size]
			old, err := created.Write(want[:2*blockBytes])
			if err := errors.Join(err, created.Truncate(size)); err != nil {
				t.Fatal(err)
			}
			counted := &countedWrites{File: created}
			f, err := newDataFile(counted, path)
			for i, offset := 0, old; offset < size && err == nil; i++ {
				end := min(size, offset+c.writes[i%len(c.writes)])
				_, err = f.WriteAt(want[offset:end], int64(offset))
				offset = end
			}
			if err != nil {
				t.Fatal(err)
			}
			if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, want) {
				t.Errorf("the file's %d bytes are not the %d that were written: %v", len(got), size, err)
			}
			if zeros := counted.bytes - (size - old); zeros > 0 != c.fills || zeros > size {
				t.Errorf("%d zeros were written to a file of %d bytes", zeros, size)
			}
		})
	}
}
