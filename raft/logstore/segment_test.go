// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
)

const roomySegment = 16 << 10

func tryOpenWAL(path string) (Store, error) {
	return Open(Options{Kind: WAL, Path: path, SegmentSize: roomySegment, Logger: hclog.NewNullLogger()})
}

// versions open a log as this version does, and as older ones do.
var versions = map[string]func(path string) (Store, error){
	"this version": tryOpenWAL,
	"an older version": func(path string) (Store, error) {
		meta := new(metadb.BoltMetaDB)
		w, err := wal.Open(path, wal.WithSegmentSize(roomySegment), wal.WithMetaStore(meta), wal.WithLogger(hclog.NewNullLogger()))
		return &walStore{WAL: w, meta: meta, rotation: &rotation{}}, err
	},
}

// appendBatches appends each list of values with one write. It returns the segment.
func appendBatches(t testing.TB, version, path string, batches ...[]string) []byte {
	t.Helper()
	log, err := versions[version](path)
	must(t, err)
	for _, values := range batches {
		last, err := log.LastIndex()
		must(t, err)
		var logs []*hraft.Log
		for i, value := range values {
			logs = append(logs, entry(last+1+uint64(i), value))
		}
		must(t, log.StoreLogs(logs))
	}
	must(t, log.Close())
	return readFile(t, firstSegment(path))
}

func firstSegment(path string) string {
	return filepath.Join(path, fmt.Sprintf("%020d-%016x.wal", 1, 0))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func readFile(t testing.TB, path string) []byte {
	t.Helper()
	data, err := os.ReadFile(path)
	must(t, err)
	return data
}

func endOf(t testing.TB, data []byte) int {
	t.Helper()
	end, err := segmentData{data, 1}.findEnd()
	must(t, err)
	return end
}

// tears returns what a power loss can leave of the write between two contents of a
// file, except all of it.
func tears(before, after []byte) (torn [][]byte) {
	torn = [][]byte{after}
	for at := 0; at < len(after); at += sectorBytes {
		old := before[at : at+sectorBytes]
		if bytes.Equal(old, after[at:at+sectorBytes]) {
			continue
		}
		for _, data := range torn {
			data = bytes.Clone(data)
			copy(data[at:], old)
			torn = append(torn, data)
		}
	}
	return torn[1:]
}

var (
	smallBatches = [][]string{{"one"}, {"two", "three"}, {"four"}}
	// largeBatch has sectors of zeros, as a torn write has.
	largeBatch = []string{strings.Repeat("a", 600), string(make([]byte, 1100)), "b", strings.Repeat("c", 500)}
)

func TestSegment_AcceptsEveryTornWrite(t *testing.T) {
	for version := range versions {
		for padding := -8; padding < sectorBytes; padding += 8 { // the write begins anywhere in a sector, or the file
			path := t.TempDir()
			var earlier [][]string
			if padding >= 0 {
				earlier = [][]string{{strings.Repeat("x", padding)}}
			}
			before := appendBatches(t, version, path, earlier...)
			want := endOf(t, before)
			for i, data := range tears(before, appendBatches(t, version, path, largeBatch)) {
				if end, err := (segmentData{data, 1}).findEnd(); end != want || err != nil {
					t.Fatalf("%s, tear %d at byte %d: the log ends at %d, %v", version, i, want, end, err)
				}
			}
		}
	}
}

// An older version does not erase a torn write, so its rest follows the next one.
func TestSegment_AcceptsOneTornWriteAfterAnother(t *testing.T) {
	for version := range versions {
		path := t.TempDir()
		before := appendBatches(t, "this version", path, smallBatches...)
		for _, torn := range tears(before, appendBatches(t, "this version", path, largeBatch)) {
			must(t, os.WriteFile(firstSegment(path), torn, 0o600))
			before := appendBatches(t, version, path, []string{"five"})
			want := endOf(t, before)
			if version == "this version" && !isZero(before[want:]) {
				t.Fatal("the torn write was not erased")
			}
			after := appendBatches(t, version, path, []string{strings.Repeat("d", 900)})
			for i, data := range tears(before, after) {
				if end, err := (segmentData{data, 1}).findEnd(); end != want || err != nil {
					t.Fatalf("%s, tear %d: the log ends at %d, %v, want %d", version, i, end, err, want)
				}
			}
		}
	}
}

// The value has a copy of a segment with later entries, at each alignment.
func TestSegment_AcceptsATornWriteWithFramesInAValue(t *testing.T) {
	for version := range versions {
		other := appendBatches(t, version, t.TempDir(), slices.Repeat(smallBatches, 2)...)
		for padding := range frameHeaderBytes {
			path := t.TempDir()
			before := appendBatches(t, "this version", path, smallBatches...)
			want := endOf(t, before)
			value := strings.Repeat("x", sectorBytes+padding) + string(other[:endOf(t, other)])
			for i, data := range tears(before, appendBatches(t, "this version", path, []string{value})) {
				if end, err := (segmentData{data, 1}).findEnd(); end != want || err != nil {
					t.Fatalf("a segment of %s, tear %d: the log ends at %d, %v, want %d", version, i, end, err, want)
				}
			}
		}
	}
}

func TestSegment_FindsEachFlippedBitOfTheLastWrite(t *testing.T) {
	for version, last := range map[string][]string{"this version": largeBatch, "an older version": {"five", "six"}} {
		path := t.TempDir()
		start := endOf(t, appendBatches(t, version, path, smallBatches...))
		data := appendBatches(t, version, path, last)
		end := endOf(t, data)
		data = data[:end+sectorBytes]
		for at := start; at < end; at++ {
			for bit := range 8 {
				if at > start+64 && at < end-64 && bit != at%8 {
					continue
				}
				data[at] ^= 1 << bit
				found, err := segmentData{data, 1}.findEnd()
				data[at] ^= 1 << bit
				if inStamp := at > end-8 && at < end-4; inStamp && found == end {
					continue
				}
				if want := fmt.Sprintf("bit %d of byte %d is flipped", bit, at); err == nil || !strings.HasSuffix(err.Error(), want) {
					t.Fatalf("%s: the log ends at %d of %d, %v, want %q", version, found, end, err, want)
				}
			}
		}
	}
}

func TestSegment_RefusesOverwrittenSectors(t *testing.T) {
	for name, c := range map[string]struct {
		version  string
		from, to int
		with     byte
	}{
		"zeros before later writes":             {"this version", 512, 1024, 0},
		"zeros before an older version's write": {"an older version", 512, 1024, 0},
		"zeros over the header":                 {"an older version", 0, 512, 0},
		"garbage over the last writes":          {"this version", 1024, 4096, 0xa5},
	} {
		t.Run(name, func(t *testing.T) {
			path := t.TempDir()
			var data []byte
			for range 12 {
				data = appendBatches(t, c.version, path, smallBatches...)
			}
			copy(data[c.from:], bytes.Repeat([]byte{c.with}, c.to-c.from))
			must(t, os.WriteFile(firstSegment(path), data, 0o600))
			if _, err := tryOpenWAL(path); err == nil || !strings.Contains(err.Error(), firstSegment(path)+": corrupt") {
				t.Errorf("open: %v", err)
			}
			if !bytes.Equal(data, readFile(t, firstSegment(path))) {
				t.Error("the segment was changed")
			}
		})
	}
}

// raft-wal would begin a new log, and delete the segments.
func TestOpen_RefusesSegmentsWithoutTheirList(t *testing.T) {
	path := t.TempDir()
	data := appendBatches(t, "this version", path, smallBatches...)
	must(t, os.Remove(filepath.Join(path, metadb.FileName)))
	for range 2 {
		if _, err := tryOpenWAL(path); err == nil || !strings.Contains(err.Error(), "does not know the segment") {
			t.Errorf("open: %v", err)
		}
	}
	if !bytes.Equal(data, readFile(t, firstSegment(path))) {
		t.Error("the segment was changed")
	}
}

// A full disk leaves such a file, and raft-wal's next list lacks it.
func TestOpen_AcceptsAnUnknownEmptySegment(t *testing.T) {
	for _, size := range []int{0, roomySegment} {
		path := filepath.Join(t.TempDir(), "wal")
		_, last := interruptRotation(t, path, 200)
		must(t, os.WriteFile(filepath.Join(path, fmt.Sprintf("%020d-%016x.wal", last+1, 1)), make([]byte, size), 0o600))
		log := open(t, WAL, path)
		must(t, log.StoreLog(entry(last+1, "next")))
		closeStore(t, log)
	}
}

func FuzzSegment(f *testing.F) {
	for version := range versions {
		data := appendBatches(f, version, f.TempDir(), smallBatches...)
		f.Add(data[:endOf(f, data)+16])
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		s := segmentData{bytes.Clone(data), 1}
		end, err := s.findEnd()
		if err == nil && end > 0 && data[end-frameHeaderBytes] != segment.FrameCommit || !bytes.Equal(s.data, data) {
			t.Errorf("the log ends at %d, or was changed", end)
		}
	})
}
