// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// recordingFS has one file, which notes its writes and can fail the next one.
type recordingFS struct {
	vfs.FS
	written bytes.Buffer
	writes  []int
	synced  int // bytes
	failure error
}

type recordingFile struct {
	vfs.File
	fs *recordingFS
}

func (f *recordingFS) Create(string, vfs.DiskWriteCategory) (vfs.File, error) {
	return recordingFile{fs: f}, nil
}

func (f recordingFile) Write(p []byte) (int, error) {
	if err := f.fs.failure; err != nil {
		f.fs.failure = nil
		return 0, err
	}
	f.fs.writes = append(f.fs.writes, len(p))
	return f.fs.written.Write(p)
}

func (f recordingFile) Sync() error                { f.fs.synced = f.fs.written.Len(); return nil }
func (f recordingFile) SyncData() error            { return f.Sync() }
func (f recordingFile) SyncTo(int64) (bool, error) { return true, f.Sync() }
func (f recordingFile) Close() error               { return nil }

func createBuffered(t *testing.T, name string) (vfs.File, *recordingFS) {
	t.Helper()
	disk := new(recordingFS)
	file, err := bufferedFS{disk}.Create(name, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	return file, disk
}

func TestWriteBuffer_WritesAlignedPieces(t *testing.T) {
	for seed, name := range []string{"000007.sst", "000008.blob"} {
		file, disk := createBuffered(t, name)
		source := rand.NewChaCha8([32]byte{byte(seed)})
		content := make([]byte, 8*writeBufferBytes+5)
		_, _ = source.Read(content) // never fails
		for r, rest := rand.New(source), content; len(rest) > 0; {
			size := min(len(rest), 1+r.IntN(1<<r.IntN(21)))
			if n, err := file.Write(rest[:size]); n != size || err != nil {
				t.Fatalf("wrote %d of %d bytes: %v", n, size, err)
			}
			rest = rest[size:]
		}
		if err := file.Close(); err != nil {
			t.Fatal(err)
		}
		if want := append(slices.Repeat([]int{writeBufferBytes}, 8), 5); !slices.Equal(disk.writes, want) {
			t.Errorf("%s: writes of %v bytes, want %v", name, disk.writes, want)
		}
		if !bytes.Equal(disk.written.Bytes(), content) {
			t.Errorf("%s has other bytes than were written", name)
		}
	}
}

func TestWriteBuffer_SyncCoversTheBuffer(t *testing.T) {
	for name, sync := range map[string]func(vfs.File) error{"Sync": vfs.File.Sync, "SyncData": vfs.File.SyncData} {
		file, disk := createBuffered(t, "000007.sst")
		if _, err := io.WriteString(file, "table"); err != nil {
			t.Fatal(err)
		}
		if whole, err := file.SyncTo(5); whole || err != nil {
			t.Errorf("SyncTo reports %t, %v with %d bytes on the disk", whole, err, disk.synced)
		}
		if err := sync(file); err != nil || disk.synced != 5 {
			t.Errorf("%s: %d of 5 bytes are on the disk, %v", name, disk.synced, err)
		}
	}
}

func TestWriteBuffer_FailedWriteFailsTheFile(t *testing.T) {
	file, disk := createBuffered(t, "000007.sst")
	disk.failure = syscall.ENOSPC
	_, first := file.Write(make([]byte, writeBufferBytes))
	_, second := file.Write([]byte{1})
	for i, err := range []error{first, second, file.Sync(), file.SyncData(), file.Close()} {
		if !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("call %d: %v, want the write's error", i+1, err)
		}
	}
	if len(disk.writes) != 0 {
		t.Errorf("writes of %v bytes follow the gap", disk.writes)
	}
}

func TestWriteBuffer_LeavesOtherFilesAlone(t *testing.T) {
	file, disk := createBuffered(t, "MANIFEST-000001")
	if _, err := io.WriteString(file, "edit"); err != nil || disk.written.String() != "edit" {
		t.Errorf("the file has %q, %v", &disk.written, err)
	}
}
