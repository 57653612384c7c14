// SPDX-License-Identifier: Apache-2.0

package filesystem

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"unsafe"
)

func unthrottled(int) error { return nil }

func TestRead_ReturnsTheBytesAtAnyOffset(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for _, size := range []int{0, 1, minAlignment, 3*maxReadahead + 77} {
		data, path := make([]byte, size), filepath.Join(t.TempDir(), "file")
		_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		err = ReadFromDisk(f, unthrottled, func(r io.ReaderAt) error {
			for range 100 {
				at, length := random.Int64N(int64(size)+10), 1+random.IntN(1<<random.IntN(21))
				got, want := make([]byte, length), make([]byte, length)
				n, err := r.ReadAt(got, at)
				wantN, wantErr := bytes.NewReader(data).ReadAt(want, at)
				if n != wantN || err != wantErr || !bytes.Equal(got, want) {
					t.Fatalf("%d bytes at %d of %d: got %d, %v; want %d, %v", length, at, size, n, err, wantN, wantErr)
				}
			}
			return nil
		})
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
	}
}

type failingFile struct{}

func (failingFile) ReadAt([]byte, int64) (int, error) { return 0, syscall.ENOMEM }

func TestRead_PrefersTheErrorOfTheDisk(t *testing.T) {
	err := ReadFromDisk(failingFile{}, unthrottled, func(r io.ReaderAt) error {
		_, _ = r.ReadAt(make([]byte, 1), 0)
		return errors.New("corrupt")
	})
	if !errors.Is(err, syscall.ENOMEM) {
		t.Errorf("got %v", err)
	}
}

// largeSectors is a file with O_DIRECT on a disk that refuses unaligned reads.
type largeSectors struct {
	data   []byte
	sector int
}

func (f largeSectors) ReadAt(p []byte, at int64) (int, error) {
	if (uintptr(unsafe.Pointer(&p[0]))|uintptr(len(p))|uintptr(at))%uintptr(f.sector) != 0 {
		return 0, syscall.EINVAL
	}
	n, err := bytes.NewReader(f.data).ReadAt(p, at)
	if n%f.sector != 0 { // os.File continues after a short read
		err = syscall.EINVAL
	}
	return n, err
}

func TestRead_FindsTheAlignmentOfLargeSectors(t *testing.T) {
	for _, sector := range []int{16 << 10, 64 << 10} {
		for _, size := range []int{100, minAlignment, sector, maxReadahead + 3*minAlignment} {
			want, got := make([]byte, size), make([]byte, size)
			_, _ = rand.NewChaCha8([32]byte{}).Read(want) // never fails
			err := ReadFromDisk(largeSectors{want, sector}, unthrottled, func(r io.ReaderAt) error {
				_, tailErr := r.ReadAt(got[size/2:], int64(size/2))
				_, headErr := r.ReadAt(got[:size/2], 0)
				return errors.Join(tailErr, headErr)
			})
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("%d bytes in sectors of %d: %v, or the data differs", size, sector, err)
			}
		}
	}
}
