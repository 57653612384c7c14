// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Pebble rewrites a blob file when much of it is garbage, and panics if it
// cannot read a block.
func TestBlobRewrite_NamesACorruptFile(t *testing.T) {
	fs := vfs.NewMem()
	reported := make(chan error, 1)
	// With a larger block cache the records would not be read from the files.
	s, err := Open(Options{Dir: "db", FS: fs, MemtableBytes: 256 << 10, CacheBytes: 1 << 10, Fatal: func(err error) { reported <- err }})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	const keys, size = 2000, 4000
	compactAll := func(b *Batch, index uint64) (done <-chan struct{}) {
		t.Helper()
		done, err := b.Compact(b.revision)
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Commit(index); err != nil {
			t.Fatal(err)
		}
		return done
	}
	chance, value := rand.NewChaCha8([32]byte{}), make([]byte, size)
	for i := range keys {
		_, _ = chance.Read(value) // never fails
		put(t, s, uint64(i+1), fmt.Sprintf("%04d", i), string(value))
		if _, err := s.Range(Range{Key: fmt.Appendf(nil, "%04d", i)}, ReadOptions{}); err != nil { // caches the record, so that deleting need not read it
			t.Fatal(err)
		}
	}
	b := s.NewBatch()
	<-compactAll(b, keys+1) // reads the records for HashKV, so that the next compaction need not
	b.Close()
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
	corruptBlobFiles(t, fs)
	b = s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	for i := range keys {
		if i%4 != 0 {
			txn.Delete(Range{Key: fmt.Appendf(nil, "%04d", i)}, false)
		}
	}
	txn.End()
	compactAll(b, keys+2)
	var report error
	testprocess.Eventually(t, "a report of the damage", func() error {
		select {
		case report = <-reported:
		default: // if a background reader meets the block first, Pebble rewrites no blob file
			report = s.Corruption()
		}
		if report == nil {
			return errors.New("there is none")
		}
		return nil
	})
	if !errors.Is(report, ErrDamaged) || !strings.Contains(report.Error(), ".blob") {
		t.Errorf("the report is %v", report)
	}
}

// damageBlobFiles changes some bytes of each blob file, so that one of them lies in a
// record that is not deleted.
func corruptBlobFiles(t *testing.T, fs vfs.FS) {
	t.Helper()
	names, err := fs.List("db")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if !isBlob(name) {
			continue
		}
		info, err := fs.Stat("db/" + name)
		if err != nil {
			t.Fatal(err)
		}
		for part := range int64(7) {
			flip(t, fs, "db/"+name, info.Size()*(part+1)/8)
		}
	}
}

func isBlob(name string) bool { return path.Ext(name) == ".blob" }

// Pebble searches a block that fails its own check for a flipped bit. For a large value that
// takes longer than a member may take to stop.
func TestBlobRead_FindsAMismatchBeforePebbleDoes(t *testing.T) {
	fs := storedFiles(t)
	corruptionOnly(t, fs, ".blob", 100)
	s, err := Open(Options{Dir: "db", FS: fs})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if err := readEverything(s); !errors.Is(err, ErrCorruptFile) || pebble.IsCorruptionError(err) {
		t.Errorf("Pebble has seen the block, or nobody has: %v", err)
	}
}
