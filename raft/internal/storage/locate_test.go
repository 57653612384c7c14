// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

func TestLog_NamesTheOffsetOfACorruptEntry(t *testing.T) {
	t.Run("data", func(t *testing.T) { expectOffset(t, []byte("second")) })
	t.Run("format byte", func(t *testing.T) { expectOffset(t, entryChecksum(entry(2, "second"))) })
}

// expectOffset flips a bit in the first byte of a part of the second entry.
func expectOffset(t *testing.T, part []byte) {
	path := filepath.Join(t.TempDir(), "wal")
	store, err := logstore.Open(logstore.Options{Kind: logstore.WAL, Path: path, Disk: new(logstore.OS), SegmentSize: 64 << 10})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	for i, data := range []string{"first", "second", "third"} {
		l := entry(uint64(i+1), data)
		l.Extensions = entryChecksum(l)
		err = errors.Join(err, store.StoreLog(l))
	}
	segment := logstore.FileOf(path, 2)
	data, readErr := os.ReadFile(segment)
	flipped := append([]byte{part[0] ^ 0x20}, part[1:]...)
	if err := errors.Join(err, readErr, os.WriteFile(segment, bytes.Replace(data, part, flipped, 1), 0o600)); err != nil {
		t.Fatal(err)
	}
	err = (&Log{store: store, path: path, fail: func(error) {}}).GetLog(2, new(hraft.Log))
	if !errors.Is(err, ErrCorrupt) || !strings.Contains(err.Error(), segment) || !strings.Contains(err.Error(), "begins at byte") {
		t.Errorf("got %v", err)
	}
}
