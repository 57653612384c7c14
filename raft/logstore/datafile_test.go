// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"os"
	"path/filepath"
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
