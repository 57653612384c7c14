// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"crypto/rand"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestReadFile_IsWholeOrRefused(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte("12345"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := ReadFileUpTo(path, 5); string(got) != "12345" || err != nil {
		t.Errorf("at the limit: got %q, %v", got, err)
	}
	want := "read " + path + ": the input is too large: the limit is 4 B"
	if got, err := ReadFileUpTo(path, 4); got != nil || !errors.Is(err, ErrTooLarge) || err.Error() != want {
		t.Errorf("beyond the limit: got %q, %v", got, err)
	}
}

func TestReader_StopsAnEndlessInput(t *testing.T) {
	if n, err := io.Copy(io.Discard, LimitReader(rand.Reader, 100_000)); n > 100_000 || !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %d bytes, %v", n, err)
	}
}
