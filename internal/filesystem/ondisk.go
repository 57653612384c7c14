// SPDX-License-Identifier: Apache-2.0

package filesystem

import (
	"cmp"
	"errors"
	"io"
	"unsafe"

	"golang.org/x/sys/unix"
)

// [ReadFromDisk] reads what the disk has of a file, and not what the page cache has.
// Packages kv and raft describe their files as a [DiskFile], and package repair verifies them.

// DiskFile is a live file: a start or a read depends on it.
type DiskFile struct {
	Path string
	// Verify checks the file with [ReadFromDisk], and changes nothing. It may run while the file
	// is written. Its error means nothing if the file is no longer live afterwards.
	Verify func(Throttle) error
}

// Throttle is called after each read of the disk. It may sleep; its error cancels the check.
type Throttle func(bytes int) error

// ReadFromDisk calls check with a reader that bypasses the page cache and leaves it as it is. On a file
// system without O_DIRECT, it evicts the file instead. The caller must only close f afterwards.
// An error of the disk or the throttle overrides that of check, which may take it for corruption.
func ReadFromDisk(f io.ReaderAt, throttle Throttle, check func(io.ReaderAt) error) error {
	if file, ok := f.(interface{ Fd() uintptr }); ok {
		if _, err := unix.FcntlInt(file.Fd(), unix.F_SETFL, unix.O_DIRECT); err != nil {
			_ = unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED) // a file in memory has no cache
		}
	}
	r := &reader{file: f, throttle: throttle, alignment: minAlignment}
	err := check(r)
	return cmp.Or(r.err, err)
}

const (
	minAlignment = 4 << 10
	maxReadahead = 512 << 10
)

// reader aligns reads, and doubles their size while they are sequential.
type reader struct {
	file      io.ReaderAt
	throttle  Throttle
	alignment int   // of the address, offset and length of a direct read
	start     int64 // of window in the file
	window    []byte
	err       error
}

func (r *reader) ReadAt(p []byte, at int64) (n int, err error) {
	for n < len(p) && r.err == nil {
		if at < r.start || at >= r.start+int64(len(r.window)) {
			r.fill(at, len(p)-n)
		}
		if at >= r.start+int64(len(r.window)) {
			return n, cmp.Or(r.err, io.EOF)
		}
		copied := copy(p[n:], r.window[at-r.start:])
		n, at = n+copied, at+int64(copied)
	}
	return n, r.err
}

func (r *reader) fill(at int64, size int) {
	if at == r.start+int64(len(r.window)) {
		size = max(size, 2*len(r.window))
	}
	n, err := r.readAligned(at, size)
	for errors.Is(err, unix.EINVAL) && r.alignment < maxReadahead { // the disk has larger sectors
		r.alignment, r.window = 2*r.alignment, nil
		n, err = r.readAligned(at, size)
	}
	r.window, r.err = r.window[:n], cmp.Or(err, r.throttle(n))
}

// readAligned moves the window over at, and reads into it.
func (r *reader) readAligned(at int64, size int) (int, error) {
	r.start = at &^ int64(r.alignment-1)
	size = min(int(at-r.start)+size+r.alignment-1, maxReadahead) &^ (r.alignment - 1)
	if cap(r.window) < size {
		b := make([]byte, size+r.alignment)
		r.window = b[-uintptr(unsafe.Pointer(&b[0]))%uintptr(r.alignment):]
	}
	n, err := r.file.ReadAt(r.window[:size], r.start)
	if err == io.EOF || n%r.alignment != 0 { // after the end of the file, ReadAt tries an unaligned read
		err = nil
	}
	return n, err
}
