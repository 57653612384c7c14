// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"os"
	"testing"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable/blob"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// appliedOption counts the files that it is applied to.
type appliedOption struct{ files int }

func (o *appliedOption) Apply(vfs.File) { o.files++ }

func TestOpen_KeepsTheKernelsReadaheadForBlobFiles(t *testing.T) {
	fs := &FS{FS: vfs.Default}
	for name, want := range map[string]int{"000001.blob": 0, "000002.sst": 1} {
		path := fs.PathJoin(t.TempDir(), name)
		f, err := fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		w := blob.NewFileWriter(1, objstorageprovider.NewFileWritable(f), blob.FileWriterOptions{})
		w.AddValue([]byte("value"))
		if _, err := w.Close(); err != nil {
			t.Fatal(err)
		}
		var randomReads appliedOption
		f, err = fs.Open(path, &randomReads)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Close(); err != nil || randomReads.files != want {
			t.Errorf("%s: the option was applied %d times, want %d: %v", name, randomReads.files, want, err)
		}
	}
}

func TestOpen_VerifiesTheLargeBlocksOfATable(t *testing.T) {
	fs := &FS{FS: vfs.Default}
	path, block := fs.PathJoin(t.TempDir(), "000001.sst"), make([]byte, smallBlock+1)
	if err := os.WriteFile(path, make([]byte, 2*len(block)), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := fs.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.ReadAt(block, 0); !errors.Is(err, ErrCorruptFile) {
		t.Errorf("a block without its checksum reads with %v", err)
	}
}
