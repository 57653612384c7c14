// SPDX-License-Identifier: Apache-2.0

package storage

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

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/raft/logstore"
)

func unthrottled(int) error { return nil }

// churn appends, replaces the end of the log, votes, and truncates after a snapshot.
func churn(t *testing.T, s *Store, random *rand.Rand, rounds int) {
	t.Helper()
	for round := range rounds {
		last, err := s.Log.LastIndex()
		var logs []*hraft.Log
		for i := range uint64(4 + random.IntN(8)) {
			logs = append(logs, entry(last+1+i, "payload"+strings.Repeat("x", random.IntN(1<<random.IntN(14)))))
		}
		err = errors.Join(err, s.Log.StoreLogs(logs))
		switch round % 8 {
		case 2:
			err = errors.Join(err, s.Log.DeleteRange(last+2, last+uint64(len(logs))))
		case 4:
			err = errors.Join(err, s.Votes.SetUint64(keyTerm, last), s.Votes.Set(keyVoteCandidate, []byte("payload")))
		case 6:
			err = errors.Join(err, s.Snapshots.write(NewSnapshotMeta(last, 1, hraft.Configuration{}, 0)), s.Log.DeleteRange(s.Log.CachedFirstIndex(), last/2))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

func openToScrub(t *testing.T, c Config, applied uint64) *Store {
	t.Helper()
	s, err := Open(c, applied, Hooks{})
	if err == nil {
		_, err = s.Snapshots.Load()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func scrubConfig(t *testing.T, kind string) Config {
	c := config(t.TempDir())
	c.LogStore, c.SegmentBytes = kind, 16<<10
	return c
}

func flipBit(t *testing.T, path string, at int, mask byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 1)
	_, readErr := f.ReadAt(b, int64(at))
	_, err = f.WriteAt([]byte{b[0] ^ mask}, int64(at))
	if err := errors.Join(readErr, err, f.Close()); err != nil {
		t.Fatal(err)
	}
}

// content is what a member reads from its files.
func (s *Store) content() string {
	var b strings.Builder
	first, last := s.Log.CachedFirstIndex(), s.Log.newest.last().Index
	for index := first; index <= last; index++ {
		var l hraft.Log
		err := logstore.CatchPanic(func() error { return s.Log.store.GetLog(index, &l) })
		fmt.Fprintln(&b, l.Index, l.Term, l.Type, string(l.Data), s.Log.verify(index, &l, l.Extensions), err)
	}
	vote, err := s.Votes.Get(keyVoteCandidate)
	_, listErr := s.Snapshots.List()
	return fmt.Sprint(b.String(), vote, err, listErr)
}

// A bit that passes must be one that no read depends on, such as one in a free page.
func TestLiveFiles_FindAFlippedBit(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			s, random := openToScrub(t, scrubConfig(t, kind), 0), rand.New(rand.NewPCG(1, 1))
			churn(t, s, random, 10)
			want, found := s.content(), map[string]int{}
			for _, f := range s.LiveFiles() {
				data := bytes.TrimRight(read(t, f.Path), "\x00")
				for flips := 0; flips < 30 && len(data) > 0; {
					at, mask := random.IntN(len(data)), byte(1)<<random.IntN(8)
					if data[at] == 0 && random.IntN(100) > 0 || data[at] == 'x' && random.IntN(20) > 0 {
						continue
					}
					flips++
					flipBit(t, f.Path, at, mask)
					if f.Verify(unthrottled) != nil {
						found[strings.TrimLeft(filepath.Base(f.Path), "0123456789abcdef-")]++
					} else if s.content() != want {
						t.Errorf("%s: mask %#x in byte %d passes", f.Path, mask, at)
					}
					flipBit(t, f.Path, at, mask)
				}
				if err := f.Verify(unthrottled); err != nil {
					t.Errorf("%s: %v", f.Path, err)
				}
			}
			if want := map[string]int{logstore.WAL: 4, logstore.BoltDB: 3}[kind]; len(found) != want {
				t.Errorf("findings %v; want %d kinds of files", found, want)
			}
		})
	}
}

func TestLiveFiles_StayIntactUnderWritesAndTruncations(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c, random := scrubConfig(t, kind), rand.New(rand.NewPCG(2, 2))
			var applied uint64
			for range 2 { // the second start finds sealed and truncated segments
				s := openToScrub(t, c, applied)
				func() {
					ctx, cancel := context.WithCancel(t.Context())
					var scrub sync.WaitGroup
					defer scrub.Wait()
					defer cancel()
					scrub.Go(func() { scrubUntilDone(ctx, t, s) })
					churn(t, s, random, 60)
				}()
				applied = s.Snapshots.Newest().Index
				if err := s.Close(); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

func scrubUntilDone(ctx context.Context, t *testing.T, s *Store) {
	for last := false; !last; {
		last = ctx.Err() != nil
		for _, f := range s.LiveFiles() {
			err := f.Verify(unthrottled)
			if err != nil && slices.ContainsFunc(s.LiveFiles(), func(g filesystem.DiskFile) bool { return g.Path == f.Path }) {
				t.Errorf("%s: %v", f.Path, err)
			}
		}
	}
}
