// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"errors"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft-wal/types"
)

// forgetfulDisk drops the writes of an fsync that fails, as Linux does.
type forgetfulDisk struct {
	OS
	fails         bool
	dirty, stored []byte // all writes, one after the other
}

type forgetfulFile struct {
	types.WritableFile
	disk *forgetfulDisk
}

func (d *forgetfulDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.OS.Create(dir, name, size)
	return forgetfulFile{f, d}, err
}

func (d *forgetfulDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.OS.OpenWriter(dir, name)
	return forgetfulFile{f, d}, err
}

func (f forgetfulFile) WriteAt(b []byte, offset int64) (int, error) {
	f.disk.dirty = append(f.disk.dirty, b...)
	return f.WritableFile.WriteAt(b, offset)
}

func (f forgetfulFile) Sync() error {
	dirty := f.disk.dirty
	f.disk.dirty = nil
	if f.disk.fails {
		return syscall.EIO
	}
	f.disk.stored = append(f.disk.stored, dirty...)
	return nil
}

func TestOpen_StoresTheEntriesOfAFailedSync(t *testing.T) {
	for _, failing := range []uint64{1, 3} {
		disk := new(forgetfulDisk)
		o := Options{Kind: WAL, Path: t.TempDir(), SegmentSize: segmentSize, Disk: disk, Logger: hclog.NewNullLogger()}
		s, err := Open(o)
		for index := uint64(1); index < failing && err == nil; index++ {
			err = s.StoreLog(entry(index, "earlier"))
		}
		if err != nil {
			t.Fatal(err)
		}
		disk.fails = true
		if err := s.StoreLog(entry(failing, "only cached")); !errors.Is(err, syscall.EIO) {
			t.Fatalf("the write returned %v", err)
		}
		closeStore(t, s)
		disk.fails = false
		s, err = Open(o)
		if err != nil {
			t.Fatal(err)
		}
		if last, _ := s.LastIndex(); last != failing || !bytes.Contains(disk.stored, []byte("only cached")) {
			t.Errorf("the log ends at %d, and entry %d is not stored", last, failing)
		}
		closeStore(t, s)
	}
}
