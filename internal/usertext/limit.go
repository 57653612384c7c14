// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/dustin/go-humanize"
)

// [LimitReader] reads what a user has named or piped, and refuses it beyond a limit. A wrong
// path, such as that of a disk image or of /dev/zero, must not exhaust the memory.
//
// The invariant: input is never truncated. It arrives whole, or with an error that names the limit.

const (
	// MaxSmallFile limits certificates, keys, tokens and templates.
	MaxSmallFile = 2 << 20
	// MaxRequest is the highest max-request-bytes of a member, and so limits a value.
	MaxRequest = 32 << 20
)

// ErrTooLarge is wrapped by the error for input beyond its limit.
var ErrTooLarge = errors.New("the input is too large")

// LimitReader returns a reader that fails once r has more than limit bytes.
func LimitReader(r io.Reader, limit int64) io.Reader {
	return &reader{io.LimitedReader{R: r, N: limit + 1}, limit}
}

type reader struct {
	from  io.LimitedReader
	limit int64
}

func (r *reader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	if r.from.N == 0 {
		return 0, fmt.Errorf("%w: the limit is %s", ErrTooLarge, humanize.IBytes(uint64(r.limit)))
	}
	return n, err
}

// ReadFileUpTo is [os.ReadFile] with a limit.
func ReadFileUpTo(path string, limit int64) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err := io.ReadAll(LimitReader(file, limit))
	if errors.Is(err, ErrTooLarge) {
		return nil, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return text, err
}
