// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv/internal/engine"
)

// orphanedDisk is full until the files of a failed flush are deleted.
type orphanedDisk struct {
	vfs.FS
	orphans []string
}

func (orphanedDisk) GetDiskUsage(string) (vfs.DiskUsage, error) { return vfs.DiskUsage{}, nil }

func (d orphanedDisk) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	for _, orphan := range d.orphans {
		if _, err := d.Stat(orphan); err == nil {
			return nil, syscall.ENOSPC
		}
	}
	return d.FS.Create(name, category)
}

func TestRemoveOrphans_StoreOpensOnADiskThatTheyFill(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	const keys = 2 * engine.L0CompactionFiles
	for i := range uint64(keys) {
		put(t, s, i+1, fmt.Sprint(i), strings.Repeat("v", 1000))
		if err := s.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	disk := orphanedDisk{vfs.Default, []string{filepath.Join(dir, "000900.sst"), filepath.Join(dir, "000901.blob")}}
	for _, name := range disk.orphans {
		if err := os.WriteFile(name, []byte("partial"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	s, err = Open(Options{Dir: dir, FS: disk})
	if err != nil {
		t.Fatal(err)
	}
	if r, err := s.Range(everything, ReadOptions{}); err != nil || r.Count != keys {
		t.Errorf("%d keys, %v; want %d", r.Count, err, keys)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestRemoveOrphans_StoreOpensOnADiskThatAnUnfinishedDeleteFills(t *testing.T) {
	dir := t.TempDir()
	s, err := Open(Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	spilled := filepath.Join(dir, ingestDir, spillFile)
	if err := errors.Join(os.Mkdir(filepath.Dir(spilled), 0o700), os.WriteFile(spilled, []byte("partial"), 0o600)); err != nil {
		t.Fatal(err)
	}
	s, err = Open(Options{Dir: dir, FS: orphanedDisk{vfs.Default, []string{spilled}}})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}
