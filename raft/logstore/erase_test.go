// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft-wal/types"
)

// pagedDisk keeps the stored image of one segment. A failed fsync leaves its pages clean.
type pagedDisk struct {
	OS
	failsIn int // syncs
	dirty   map[int64]bool
	image   []byte
}

type pagedFile struct {
	types.WritableFile
	disk *pagedDisk
}

func (d *pagedDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.OS.OpenWriter(dir, name)
	return pagedFile{f, d}, err
}

func (f pagedFile) WriteAt(b []byte, offset int64) (int, error) {
	for page := offset / blockBytes; page*blockBytes < offset+int64(len(b)); page++ {
		f.disk.dirty[page] = true
	}
	return f.WritableFile.WriteAt(b, offset)
}

func (f pagedFile) Sync() error {
	defer clear(f.disk.dirty)
	f.disk.failsIn--
	if f.disk.failsIn == 0 {
		return syscall.EIO
	}
	for page := range f.disk.dirty {
		_, _ = f.ReadAt(f.disk.image[page*blockBytes:][:blockBytes], page*blockBytes)
	}
	return nil
}

func TestOpen_ErasesATornBatchAgainAfterAFailedSync(t *testing.T) {
	o := Options{Kind: WAL, Path: t.TempDir(), SegmentSize: 1 << 20, Disk: new(OS), Logger: hclog.NewNullLogger()}
	reopen := func() Store {
		t.Helper()
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	s := reopen()
	if err := errors.Join(s.StoreLog(entry(1, "a")), s.StoreLog(entry(2, strings.Repeat("x", 20000)))); err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	names, _ := filepath.Glob(filepath.Join(o.Path, "*.wal"))
	image, _ := os.ReadFile(names[0])
	clear(image[4*blockBytes:]) // a power loss tears entry 2
	_ = os.WriteFile(names[0], image, 0o600)

	o.Disk = &pagedDisk{failsIn: 2, dirty: map[int64]bool{}, image: image}
	s = reopen()
	if err := s.StoreLog(entry(2, "b")); !errors.Is(err, syscall.EIO) { // the sync of the erasure
		t.Fatal(err)
	}
	closeStore(t, s)
	s = reopen()
	if err := s.StoreLog(entry(2, "b")); err != nil {
		t.Fatal(err)
	}
	for i := uint64(3); ; i++ { // until the log ends at the end of the page
		used := (len(bytes.TrimRight(image[:blockBytes], "\x00")) + 7) &^ 7
		if used == blockBytes {
			break
		}
		if i > 200 {
			t.Fatal("the page is not filled")
		}
		size := 1
		if left := blockBytes - used; left < 400 {
			probe := used
			_ = s.StoreLog(entry(i, "12345678"))
			i++
			used = (len(bytes.TrimRight(image[:blockBytes], "\x00")) + 7) &^ 7
			size = blockBytes - used - (used - probe) + 8
		}
		if err := s.StoreLog(entry(i, strings.Repeat("y", size))); err != nil {
			t.Fatal(err)
		}
	}
	closeStore(t, s)
	_ = os.WriteFile(names[0], image, 0o600) // a reboot
	o.Disk = new(OS)
	closeStore(t, reopen())
}

// The torn batch is longer than what each start rewrites.
func TestOpen_ErasesALargeTornBatchAgainAfterAFailedSync(t *testing.T) {
	o := logWithOneEntry(t, 2*maxRewrite)
	store := func(data string) error {
		t.Helper()
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		defer closeStore(t, s)
		return s.StoreLog(entry(2, data))
	}
	if err := store(strings.Repeat("x", maxRewrite+8*blockBytes)); err != nil {
		t.Fatal(err)
	}
	names, _ := filepath.Glob(filepath.Join(o.Path, "*.wal"))
	image, _ := os.ReadFile(names[0])
	clear(image[maxRewrite+4*blockBytes:]) // a power loss tears entry 2
	if err := os.WriteFile(names[0], image, 0o600); err != nil {
		t.Fatal(err)
	}
	o.Disk = &pagedDisk{failsIn: 2, dirty: map[int64]bool{}, image: image}
	if err := store("b"); !errors.Is(err, syscall.EIO) {
		t.Fatalf("the erasure returned %v, want EIO", err)
	}
	if err := store("b"); err != nil {
		t.Fatal(err)
	}
	if !isZero(image[blockBytes:]) {
		t.Error("the disk still has a part of the torn batch")
	}
}

// A process is killed between the erasure of a torn batch and its fsync, and the fsync of
// the next start fails.
func TestOpen_StoresAnErasureThatOnlyThePageCacheHas(t *testing.T) {
	o := logWithOneEntry(t, 1<<20)
	names, _ := filepath.Glob(filepath.Join(o.Path, "*.wal"))
	cached, _ := os.ReadFile(names[0])
	disk := &pagedDisk{dirty: map[int64]bool{}, image: bytes.Clone(cached)}
	copy(disk.image[2*blockBytes:], "the rest of a torn batch")
	o.Disk = disk
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	if !bytes.Equal(disk.image, cached) {
		t.Error("the disk still has the torn batch")
	}
}

// holedDisk is full, reports no holes, and has allocated the first MiB of each segment.
type holedDisk struct {
	OS
	full error
}

type holedFile struct {
	types.WritableFile
	full error
}

func (d *holedDisk) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := d.OS.OpenWriter(dir, name)
	return holedFile{f, d.full}, err
}

func (f holedFile) WriteAt(b []byte, at int64) (int, error) {
	if at+int64(len(b)) > 1<<20 {
		return 0, f.full
	}
	return f.WritableFile.WriteAt(b, at)
}

func TestOpen_NeedsNoSpaceAfterTheLastBatch(t *testing.T) {
	o := logWithOneEntry(t, 8<<20)
	for _, full := range []error{syscall.ENOSPC, syscall.EDQUOT} {
		o.Disk = &holedDisk{full: full}
		s, err := Open(o)
		if err != nil {
			t.Fatal(err)
		}
		closeStore(t, s)
	}
}

func logWithOneEntry(t *testing.T, segmentSize int) Options {
	t.Helper()
	o := Options{Kind: WAL, Path: t.TempDir(), SegmentSize: segmentSize, Disk: new(OS), Logger: hclog.NewNullLogger()}
	s, err := Open(o)
	if err == nil {
		err = s.StoreLog(entry(1, "a"))
	}
	if err != nil {
		t.Fatal(err)
	}
	closeStore(t, s)
	return o
}
