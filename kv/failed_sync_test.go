// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// lastEditDisk leaves what a failed fsync of the last manifest edit leaves: the edit is
// readable but stored only up to stored, and its input tables are not deleted.
type lastEditDisk struct {
	vfs.FS
	manifest       string
	stored, synced int64
}

type lastEditFile struct {
	vfs.File
	disk *lastEditDisk
}

func (d *lastEditDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := d.FS.Create(name, c)
	if c == "pebble-manifest" {
		d.manifest, f = filepath.Base(name), lastEditFile{f, d}
	}
	return f, err
}

func (d *lastEditDisk) Remove(name string) error {
	if strings.HasSuffix(name, ".sst") {
		return nil
	}
	return d.FS.Remove(name)
}

func (f lastEditFile) Sync() error {
	info, err := f.Stat()
	if err == nil && info.Size() > f.disk.synced+16 { // Close adds an empty record
		f.disk.stored, f.disk.synced = f.disk.synced, info.Size()
	}
	return err
}

// fullUntilPowerLoss loses power before its first new file.
type fullUntilPowerLoss struct {
	vfs.FS
	powerLoss func()
	rewritten *bool
}

func (fullUntilPowerLoss) GetDiskUsage(string) (vfs.DiskUsage, error) { return vfs.DiskUsage{}, nil }

func (d fullUntilPowerLoss) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	*d.rewritten = *d.rewritten || strings.Contains(name, "MANIFEST")
	return d.FS.OpenReadWrite(name, c, o...)
}

func (d fullUntilPowerLoss) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	d.powerLoss()
	return d.FS.Create(name, c)
}

func TestRemoveOrphans_KeepsTheInputOfAnEditWhoseSyncFailed(t *testing.T) {
	for _, rewritten := range []bool{true, false} { // true: the edit is stored, as a control
		dir, after := t.TempDir(), t.TempDir()
		disk := &lastEditDisk{FS: vfs.Default}
		s, err := Open(Options{Dir: dir, FS: disk})
		if err != nil {
			t.Fatal(err)
		}
		for i := range uint64(2) {
			put(t, s, i+1, "k", "v")
			if err := s.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		if err := errors.Join(s.db.Compact(t.Context(), []byte{0, 0}, []byte{255, 0}, false), s.Close()); err != nil {
			t.Fatal(err)
		}
		s, err = Open(Options{Dir: dir, FS: fullUntilPowerLoss{vfs.Default, sync.OnceFunc(func() {
			err := os.CopyFS(after, os.DirFS(dir))
			if err == nil && !rewritten {
				err = os.Truncate(filepath.Join(after, disk.manifest), disk.stored)
			}
			if err != nil {
				t.Error(err)
			}
		}), &rewritten}})
		if err != nil {
			t.Fatal(err)
		}
		_ = s.Close()
		s, err = Open(Options{Dir: after})
		if err != nil {
			t.Fatalf("edit stored: %v: after the power loss: %v", rewritten, err)
		}
		_ = s.Close()
	}
}
