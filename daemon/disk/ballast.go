// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"errors"
	"io/fs"
	"os"
	"syscall"
)

// ballast is the path of a file without content that holds a part of the reserve, so
// that other programs cannot take it. It counts as free space. When the disk is full,
// a running member releases half of it. The rest is for the next starts, because a
// program that is still writing takes whatever is released.
type ballast string

// maxBallast holds a flush and a Pebble compaction in each half.
const maxBallast = 128 << 20

func ballastBytes(reserve int64) int64 { return min(reserve/2, maxBallast) &^ (1<<16 - 1) }

// size returns the bytes that the file holds. A copy of it may be sparse.
func (b ballast) size() int64 {
	var st syscall.Stat_t
	if syscall.Stat(string(b), &st) != nil {
		return 0
	}
	return min(st.Size, st.Blocks*512)
}

// shrink releases all but size bytes. That needs no free space.
func (b ballast) shrink(size int64) error {
	if size > 0 {
		return os.Truncate(string(b), size)
	}
	if err := os.Remove(string(b)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// grow does not create the file's directory, which marks a member that has run.
func (b ballast) grow(size int64) error {
	f, err := os.OpenFile(string(b), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	for err = syscall.EINTR; errors.Is(err, syscall.EINTR); {
		err = syscall.Fallocate(int(f.Fd()), 0, 0, size)
	}
	return errors.Join(os.NewSyscallError("fallocate", err), f.Close())
}
