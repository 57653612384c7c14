// SPDX-License-Identifier: Apache-2.0

package ondisk

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func unthrottled(int) error { return nil }

func TestRead_ReturnsTheBytesAtAnyOffset(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 1))
	for _, size := range []int{0, 1, alignment, 3*maxReadahead + 77} {
		data, path := make([]byte, size), filepath.Join(t.TempDir(), "file")
		_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			t.Fatal(err)
		}
		err = Read(f, unthrottled, func(r io.ReaderAt) error {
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
	err := Read(failingFile{}, unthrottled, func(r io.ReaderAt) error {
		_, _ = r.ReadAt(make([]byte, 1), 0)
		return errors.New("corrupt")
	})
	if !errors.Is(err, syscall.ENOMEM) {
		t.Errorf("got %v", err)
	}
}
