// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/test/support/unraced"
)

func checkpointSum(s *Store) (any, error) {
	c, err := s.Checkpoint()
	if err != nil {
		return nil, err
	}
	sum := crc32.NewIEEE()
	_, err = c.WriteTo(sum)
	return sum.Sum32(), errors.Join(err, c.Close())
}

// sweptReaders are background readers with their results. The last one changes the files.
var sweptReaders = []struct {
	name string
	read func(*Store) (any, error)
}{
	{"a checkpoint", checkpointSum},
	{"a comparison", func(s *Store) (any, error) {
		rev := s.Revision()
		h, _, err := s.HashSlice(Slice{From: Cursor{Stage: StageKeys}, Compacted: 2000, Revision: rev, Horizon: rev, Cost: 1 << 30})
		return h, err
	}},
	{"a hash", func(s *Store) (any, error) { return s.HashKV(0) }},
	{"a backup", func(s *Store) (any, error) {
		v, err := s.BackgroundView()
		if err != nil {
			return nil, err
		}
		sum := crc32.NewIEEE()
		err = v.Changes(func(c Change) error { _, err := sum.Write(c.Record); return err })
		return sum.Sum32(), errors.Join(err, v.Close())
	}},
	{"a range of an old revision", func(s *Store) (any, error) {
		v, err := s.BackgroundView()
		if err != nil {
			return nil, err
		}
		r, err := v.Range(everything, ReadOptions{Revision: 1500})
		return fmt.Sprint(r), errors.Join(err, v.Close())
	}},
	{"a Pebble compaction", func(s *Store) (any, error) {
		if err := s.db.Compact(context.Background(), []byte{0, 0}, []byte{0xff, 0}, false); err != nil {
			return nil, err
		}
		return checkpointSum(s)
	}},
}

// overlappingFiles returns a closed store whose keys have versions in three tables and blob files.
func overlappingFiles(t *testing.T) *vfs.MemFS {
	fs, index := vfs.NewCrashableMem(), uint64(0)
	for round := range 3 {
		s := open(t, fs)
		for i := range 900 {
			index++
			value := fmt.Sprint(crc32.ChecksumIEEE(fmt.Append(nil, index)), "value")
			put(t, s, index, fmt.Sprintf("key%04d", (i*7+round)%(300+round*50)), value)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

// Wherever a bit flips, a background reader fails or has the right result, and the store runs on.
func TestCorruption_IsSwallowedByNoBackgroundReader(t *testing.T) {
	unraced.Skip(t, "a long sequential sweep")
	intact := overlappingFiles(t)
	var want []string
	s := open(t, intact.CrashClone(vfs.CrashCloneCfg{}))
	for _, reader := range sweptReaders {
		got, err := reader.read(s)
		if err != nil {
			t.Fatal(err)
		}
		want = append(want, fmt.Sprint(got))
	}
	names, err := intact.List("db")
	if err := errors.Join(err, s.Close()); err != nil {
		t.Fatal(err)
	}
	failed := 0
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") && !isBlob(name) {
			continue
		}
		info, err := intact.Stat("db/" + name)
		if err != nil {
			t.Fatal(err)
		}
		// The steps are shorter near the end, where the small blocks are.
		for at := info.Size() - 20; at > 0; at -= min(max(info.Size()-at, 200), 12000) {
			fs := intact.CrashClone(vfs.CrashCloneCfg{})
			flip(t, fs, "db/"+name, at)
			failed += checkSweptReaders(t, fs, fmt.Sprint(name, " at ", at), want)
		}
	}
	if failed == 0 {
		t.Error("no reader has met a flipped bit")
	}
}

// checkSweptReaders returns how many readers fail.
func checkSweptReaders(t *testing.T, fs vfs.FS, flipped string, want []string) (failed int) {
	s, err := Open(Options{Dir: "db", FS: fs, ValueSeparationBytes: 1, EventCacheBytes: 4096,
		Fatal: func(error) {}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return 0 // it has read the block itself
	}
	defer s.Close()
	for i, reader := range sweptReaders {
		if got, err := reader.read(s); err != nil {
			failed++
		} else if fmt.Sprint(got) != want[i] {
			t.Errorf("%s: %s has a wrong result", flipped, reader.name)
		}
	}
	if err := s.db.Err(); err != nil {
		t.Errorf("%s: the store has stopped: %v", flipped, err)
	}
	return failed
}
