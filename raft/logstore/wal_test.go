// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"

	"github.com/cleatd/cleat/test/support/testprocess"
)

const segmentSize = 4 << 10

func open(t *testing.T, kind, path string) Store {
	t.Helper()
	s, err := Open(Options{Kind: kind, Path: path, SegmentSize: segmentSize, Logger: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func closeStore(t *testing.T, s Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

func entry(index uint64, data string) *hraft.Log {
	return &hraft.Log{Index: index, Term: 1, Data: []byte(data)}
}

// Another leader's entries replace the end of a log, again and again, and the
// member restarts in between. The truncated segment has no index.
func TestOpen_ReadsALogWhoseEndWasReplaced(t *testing.T) {
	for _, kind := range []string{WAL, BoltDB} {
		t.Run(kind, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "log")
			var want []string
			for round := range 4 {
				log := open(t, kind, path)
				keep := len(want)
				if round > 0 {
					keep -= 3 + 5*(round-1) // the second cut reaches into an older segment
					if err := log.DeleteRange(uint64(keep+1), uint64(len(want))); err != nil {
						t.Fatal(err)
					}
				}
				want = want[:keep]
				for i := range 10 {
					want = append(want, fmt.Sprintf("round %d entry %d", round, i))
					if err := log.StoreLog(entry(uint64(len(want)), want[len(want)-1])); err != nil {
						t.Fatal(err)
					}
				}
				for range 2 {
					for i, data := range want {
						var l hraft.Log
						if err := log.GetLog(uint64(i+1), &l); err != nil || string(l.Data) != data {
							t.Errorf("round %d entry %d: %q, %v, want %q", round, i+1, l.Data, err, data)
						}
					}
					closeStore(t, log)
					log = open(t, kind, path)
				}
				closeStore(t, log)
			}
		})
	}
}

func segmentsOf(t *testing.T, path string) []string {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(path, "*.wal"))
	if err != nil {
		t.Fatal(err)
	}
	return segments
}

// awaitSegments waits for raft-wal's rotation, which runs in the background.
func awaitSegments(t *testing.T, path string, want int) {
	t.Helper()
	deadline := time.After(testprocess.Timeout)
	for len(segmentsOf(t, path)) < want {
		select {
		case <-deadline:
			t.Fatalf("%s has %d segments, want %d", path, len(segmentsOf(t, path)), want)
		case <-time.After(time.Millisecond):
		}
	}
}

// interruptRotation leaves a log whose first segment is full, and whose next
// one is not listed yet, as after a crash. It returns the segment's file and
// last entry. Each write has two entries of the size.
func interruptRotation(t *testing.T, path string, size int) (file string, last uint64) {
	t.Helper()
	log := open(t, WAL, path)
	for len(segmentsOf(t, path)) < 2 {
		two := []*hraft.Log{entry(last+1, strings.Repeat("a", size)), entry(last+2, strings.Repeat("b", size))}
		if err := log.StoreLogs(two); err != nil {
			t.Fatal(err)
		}
		last += 2
		if info, err := os.Stat(segmentsOf(t, path)[0]); err != nil || info.Size() > segmentSize {
			awaitSegments(t, path, 2)
		}
	}
	closeStore(t, log)
	var meta metadb.BoltMetaDB
	state, err := meta.Load(path)
	if err != nil {
		t.Fatal(err)
	}
	state.Segments = state.Segments[:1]
	state.NextSegmentID--
	first := &state.Segments[0]
	first.SealTime, first.MaxIndex, first.IndexStart = time.Time{}, 0, 0
	segments := segmentsOf(t, path)
	if err := errors.Join(meta.CommitState(state), meta.Close(), os.Remove(segments[1])); err != nil {
		t.Fatal(err)
	}
	return segments[0], last
}

// Without finishRotation the log would refuse every write after such a crash.
func TestRotation_MayBeInterrupted(t *testing.T) {
	for name, c := range map[string]struct {
		size int                                // of an entry
		tear func(t *testing.T, file string)    // what else the crash has done
		want func(written uint64) (last uint64) // the last entry that must be there
	}{
		"the last write is whole": {200, func(*testing.T, string) {}, func(n uint64) uint64 { return n }},
		"the last write is torn":  {200, tearEnd, func(n uint64) uint64 { return n - 2 }},
		"the only write is torn":  {3000, tearEnd, func(uint64) uint64 { return 0 }},
	} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "wal")
			file, written := interruptRotation(t, path, c.size)
			c.tear(t, file)
			whole := c.want(written)
			last := whole
			for range 2 { // the second start finds what the first has made of it
				log := open(t, WAL, path)
				if found, err := log.LastIndex(); found != last || err != nil {
					t.Fatalf("the last entry is %d, %v, want %d", found, err, last)
				}
				for index := uint64(1); index <= whole; index++ {
					var l hraft.Log
					if err := log.GetLog(index, &l); err != nil || l.Index != index {
						t.Fatalf("entry %d: %+v, %v", index, l, err)
					}
				}
				last++
				if err := log.StoreLogs([]*hraft.Log{entry(last, fmt.Sprint("after ", last))}); err != nil {
					t.Fatal(err)
				}
				closeStore(t, log)
			}
		})
	}
}

// A new leader's entries replace the write that has filled the segment. raft-wal
// may not have begun the next segment by then.
func TestRotation_IsFinishedBeforeEntriesAreDeleted(t *testing.T) {
	for name, c := range map[string]struct{ from, to, first, last uint64 }{
		"at the end":       {11, 11, 1, 10},
		"at the beginning": {1, 10, 11, 11},
	} {
		t.Run(name, func(t *testing.T) {
			for round := range 20 {
				path := filepath.Join(t.TempDir(), "wal")
				log := open(t, WAL, path)
				for index := uint64(1); index <= 10; index++ {
					if err := log.StoreLog(entry(index, "small")); err != nil {
						t.Fatal(err)
					}
				}
				if err := log.StoreLog(entry(11, strings.Repeat("x", segmentSize))); err != nil {
					t.Fatal(err)
				}
				if err := log.DeleteRange(c.from, c.to); err != nil {
					t.Fatal(err)
				}
				if err := log.StoreLog(entry(c.last+1, "next")); err != nil {
					t.Fatalf("round %d: %v", round, err)
				}
				closeStore(t, log)
				log = open(t, WAL, path)
				for index := c.first; index <= c.last+1; index++ {
					var l hraft.Log
					if err := log.GetLog(index, &l); err != nil || l.Index != index {
						t.Fatalf("round %d: entry %d: %+v, %v", round, index, l, err)
					}
				}
				closeStore(t, log)
			}
		})
	}
}

// frozenDisk refuses to change the list of segments once frozen is set.
type frozenDisk struct {
	OS
	frozen bool
}

type frozenList struct {
	types.MetaStore
	disk *frozenDisk
}

func (d *frozenDisk) NewMetaStore() types.MetaStore { return frozenList{d.OS.NewMetaStore(), d} }

func (l frozenList) CommitState(state types.PersistentState) error {
	if l.disk.frozen {
		return syscall.EIO
	}
	return l.MetaStore.CommitState(state)
}

// The member stops after it has begun to cut off the end of its log, and before the list of
// segments says so.
func TestTruncation_MayBeInterrupted(t *testing.T) {
	path := filepath.Join(t.TempDir(), "wal")
	disk := new(frozenDisk)
	log, err := Open(Options{Kind: WAL, Path: path, SegmentSize: segmentSize, Disk: disk, Logger: hclog.NewNullLogger()})
	must(t, err)
	must(t, log.StoreLogs([]*hraft.Log{entry(1, "kept"), entry(2, "replaced")}))
	disk.frozen = true
	if err := log.DeleteRange(2, 2); !errors.Is(err, syscall.EIO) {
		t.Fatalf("the truncation returns %v, want the error of the list", err)
	}
	closeStore(t, log)

	log = open(t, WAL, path)
	defer closeStore(t, log)
	must(t, log.StoreLog(entry(3, "next")))
}

func TestClose_BesideReads(t *testing.T) {
	for range 100 {
		log := open(t, WAL, filepath.Join(t.TempDir(), "wal"))
		if err := log.StoreLog(entry(1, "x")); err != nil {
			t.Fatal(err)
		}
		var readers sync.WaitGroup
		for _, read := range []func() error{
			func() error { _, err := log.FirstIndex(); return err },
			func() error { _, err := log.LastIndex(); return err },
			func() error { return log.GetLog(1, new(hraft.Log)) },
		} {
			readers.Go(func() {
				for read() == nil {
				}
			})
		}
		closeStore(t, log)
		readers.Wait() // each ends with an error, not with a panic
	}
}

// tearEnd undoes the last sector of the last write, which contains the segment's
// index.
func tearEnd(t *testing.T, file string) {
	t.Helper()
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	clear(data[(len(data)-1)/sectorBytes*sectorBytes:])
	if err := os.WriteFile(file, data, 0o600); err != nil {
		t.Fatal(err)
	}
}
