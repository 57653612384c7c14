// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"io/fs"
	"os"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/raft-wal/types"
	"golang.org/x/sys/unix"
)

// dataFile is a segment whose first Sync is the whole one, which also makes its size
// and its name last. Later ones leave out the time of the last write: a file system with
// a journal would need a second write to the disk for it.
type dataFile struct {
	types.WritableFile
	path   string
	raw    syscall.RawConn
	synced atomic.Bool
}

func newDataFile(f types.WritableFile, path string) (types.WritableFile, error) {
	file, known := f.(syscall.Conn)
	if !known {
		return f, nil
	}
	raw, err := file.SyscallConn()
	return &dataFile{WritableFile: f, path: path, raw: raw}, err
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

func datasync(fd int) error {
	for {
		if err := unix.Fdatasync(fd); err != unix.EINTR {
			return err
		}
	}
}
