// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/cleatd/cleat/internal/filesystem"
)

func openOnDisk(t *testing.T) *Store {
	t.Helper()
	s, err := Open(Options{Dir: t.TempDir(), TableBytes: 64 << 10, MemtableBytes: 256 << 10, Fatal: func(err error) { t.Errorf("fatal: %v", err) }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func liveFiles(t *testing.T, s *Store) []filesystem.DiskFile {
	files, err := s.LiveFiles()
	if err != nil {
		t.Log(err) // the manifest is being replaced
	}
	return files
}

func unthrottled(int) error { return nil }

func putRandom(t *testing.T, s *Store, random *rand.Rand, count int) {
	t.Helper()
	for range count {
		put(t, s, s.AppliedIndex()+1, fmt.Sprint("key", random.IntN(200)), strings.Repeat(fmt.Sprint(random.Int()), random.IntN(30)))
	}
	if err := s.Flush(); err != nil {
		t.Fatal(err)
	}
}

func installOwnCheckpoint(t *testing.T, s *Store) {
	t.Helper()
	c, err := s.Checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	var data bytes.Buffer
	_, err = c.WriteTo(&data)
	if err := errors.Join(err, c.Close()); err != nil {
		t.Fatal(err)
	}
	p, err := s.PrepareRestore(&data, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(p.Install(), p.Close()); err != nil {
		t.Fatal(err)
	}
}

// The bits flip in a copy of each file, so that the store's own reads never see them.
func TestLiveFiles_FindAFlippedBit(t *testing.T) {
	s, random := openOnDisk(t), rand.New(rand.NewPCG(1, 1))
	putRandom(t, s, random, 300)
	installOwnCheckpoint(t, s) // its tables have other options
	putRandom(t, s, random, 100)
	flips := map[string]int{}
	for _, f := range liveFiles(t, s) {
		kind := strings.Trim(filepath.Base(f.Path), "0123456789-")
		data, err := os.ReadFile(f.Path)
		if err != nil || kind == "OPTIONS" {
			continue
		}
		name, places := s.db.Path("copy-"+filepath.Base(f.Path)), len(data)
		if kind == "MANIFEST" {
			places = 200 // corruption of the last record can look like a write in flight
		}
		for i := range 40 {
			at, bit := random.IntN(places), byte(1)<<random.IntN(8)
			if i%2 == 0 { // the metadata is at the end
				at = places - 1 - random.IntN(min(places, 1500))
			}
			if i == 0 {
				bit = 0
			}
			data[at] ^= bit
			if err := os.WriteFile(name, data, 0o600); err != nil {
				t.Fatal(err)
			}
			if err := s.db.VerifyFile(name, unthrottled); (err == nil) != (bit == 0) {
				t.Errorf("%s, mask %#x in byte %d of %d: %v", f.Path, bit, at, len(data), err)
			}
			data[at] ^= bit
			flips[kind]++
		}
	}
	if len(flips) != 3 {
		t.Errorf("flips %v; want tables, blob files and the manifest", flips)
	}
}

func TestLiveFiles_StayIntactUnderCompactionsAndInstalls(t *testing.T) {
	s, random := openOnDisk(t), rand.New(rand.NewPCG(2, 2))
	ctx, cancel := context.WithCancel(t.Context())
	var scrub sync.WaitGroup
	defer scrub.Wait()
	defer cancel()
	scrub.Go(func() {
		for last := false; !last; {
			last = ctx.Err() != nil
			for _, f := range liveFiles(t, s) {
				err := f.Verify(unthrottled)
				if err != nil && slices.ContainsFunc(liveFiles(t, s), func(g filesystem.DiskFile) bool { return g.Path == f.Path }) {
					t.Errorf("%s: %v", f.Path, err)
				}
			}
		}
	})
	for round := range 30 {
		putRandom(t, s, random, 50)
		b := s.NewBatch()
		_, err := b.Compact(s.Revision())
		if err := errors.Join(err, b.Commit(s.AppliedIndex()+1)); err != nil {
			t.Fatal(err)
		}
		b.Close()
		if round%10 == 5 {
			installOwnCheckpoint(t, s)
		}
	}
}
