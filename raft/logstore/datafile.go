// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
	"golang.org/x/sys/unix"
)

// dataFile is a segment whose syncs avoid metadata where they can. A file system needs
// a second write to the disk, or a commit of its journal, for each change of metadata.
//
// The first Sync is a full fsync, which also makes the file's size and name durable. Later
// ones skip the modification time.
type dataFile struct {
	types.WritableFile
	path   string
	size   int64 // as preallocated; a larger segment counts as full
	raw    syscall.RawConn
	synced atomic.Bool
}

// osFile is what raft-wal's files have of an [os.File].
type osFile interface {
	syscall.Conn
	Stat() (fs.FileInfo, error)
}

func newDataFile(f types.WritableFile, path string) (types.WritableFile, error) {
	file, known := f.(osFile)
	if !known {
		return f, nil
	}
	info, err := file.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	raw, err := file.SyscallConn()
	return &dataFile{WritableFile: f, path: path, size: info.Size(), raw: raw}, err
}

func (f *dataFile) Sync() error {
	if !f.synced.Load() {
		err := f.WritableFile.Sync()
		f.synced.Store(err == nil)
		return err
	}
	var err error
	if closed := f.raw.Control(func(fd uintptr) { err = datasync(int(fd)) }); closed != nil {
		err = os.ErrClosed
	}
	if err != nil {
		return &fs.PathError{Op: "fdatasync", Path: f.path, Err: err}
	}
	return nil
}

// dataEnd returns an offset after which the file has only holes. Reading those would
// fill the page cache with large folios, which the kernel scans at each sync.
func (f *dataFile) dataEnd() int64 {
	end := f.size
	_ = f.raw.Control(func(fd uintptr) { // after any error the whole file is read
		for hole := int64(0); ; {
			data, err := unix.Seek(int(fd), hole, unix.SEEK_DATA)
			if err == unix.ENXIO {
				end = hole
			}
			if err == nil {
				hole, err = unix.Seek(int(fd), data, unix.SEEK_HOLE)
			}
			if err != nil || hole <= data {
				return
			}
		}
	})
	return end
}

func datasync(fd int) error {
	for {
		if err := unix.Fdatasync(fd); err != unix.EINTR {
			return err
		}
	}
}
