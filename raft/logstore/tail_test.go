// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

func liveBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestTail_KeepsNoBufferOfAFullSegment(t *testing.T) {
	const segments, entryBytes = 16, 1 << 20
	s, data := open(t, WAL, t.TempDir()), strings.Repeat("x", entryBytes)
	defer closeStore(t, s)
	before := liveBytes()
	for i := range uint64(segments) {
		if err := s.StoreLog(entry(i+1, data)); err != nil {
			t.Fatal(err)
		}
	}
	if grown := liveBytes() - before; grown > segments*entryBytes/2 {
		t.Errorf("%d full segments keep %d bytes in memory", segments, grown)
	}
	for i := range uint64(segments) {
		var l hraft.Log
		if err := s.GetLog(i+1, &l); err != nil || string(l.Data) != data {
			t.Errorf("entry %d has %d bytes, %v", i+1, len(l.Data), err)
		}
	}
}

// flakyDisk fails each fsync of a segment while failing is set.
type flakyDisk struct {
	OS
	failing bool
}

type flakyFile struct {
	types.WritableFile
	disk *flakyDisk
}

func (d *flakyDisk) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := d.OS.Create(dir, name, size)
	return flakyFile{f, d}, err
}

func (f flakyFile) Sync() error {
	if f.disk.failing {
		return syscall.EIO
	}
	return f.WritableFile.Sync()
}

// A shorter batch in place of the failed one would leave the rest of that behind it, and the
// next start would refuse the segment as corrupt.
func TestTail_RefusesWritesAfterAFailedOne(t *testing.T) {
	path := filepath.Join(t.TempDir(), "wal")
	disk := new(flakyDisk)
	log, err := Open(Options{Kind: WAL, Path: path, SegmentSize: segmentSize, Disk: disk, Logger: hclog.NewNullLogger()})
	must(t, err)
	must(t, log.StoreLog(entry(1, "first")))
	disk.failing = true
	if err := log.StoreLog(entry(2, strings.Repeat("long", 500))); !errors.Is(err, syscall.EIO) {
		t.Fatalf("the write returns %v, want the error of the fsync", err)
	}
	disk.failing = false
	if err := log.StoreLog(entry(2, "short")); err == nil {
		t.Error("a write after the failed one succeeds")
	}
	closeStore(t, log)
	closeStore(t, open(t, WAL, path))
}
