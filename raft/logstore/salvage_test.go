// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func TestSalvage_LeavesOutReplacedEntries(t *testing.T) {
	for _, kind := range []string{WAL, BoltDB} {
		path := filepath.Join(t.TempDir(), "log")
		log, err := tryOpenWAL(path + "." + WAL)
		if kind == BoltDB {
			must(t, log.Close())
			log, err = Open(Options{Kind: kind, Path: path + "." + kind})
		}
		must(t, err)
		must(t, log.StoreLogs([]*hraft.Log{entry(1, "kept"), entry(2, "replaced"), entry(3, "replaced")}))
		must(t, log.DeleteRange(2, 3))
		must(t, log.StoreLog(entry(2, "new")))
		must(t, log.Close())
		var got []string
		ends := Salvage(kind, path+"."+kind, 0, func(l *hraft.Log) { got = append(got, string(l.Data)) })
		if !ends || !slices.Equal(got, []string{"kept", "new"}) {
			t.Errorf("%s: %q, %t", kind, got, ends)
		}
		if kind == WAL {
			must(t, os.Remove(FileOf(path+"."+kind, 2)))
			got = nil
			if Salvage(kind, path+"."+kind, 0, func(l *hraft.Log) { got = append(got, string(l.Data)) }) || len(got) != 1 {
				t.Errorf("without the last segment: %q", got)
			}
		}
	}
}

func FuzzSalvageSegment(f *testing.F) {
	for version := range versions {
		data := appendBatches(f, version, f.TempDir(), smallBatches...)
		f.Add(data[:endOf(f, data)+16])
	}
	f.Fuzz(func(_ *testing.T, data []byte) { segmentData{bytes.Clone(data), 1}.salvage(func(uint64, []byte) {}) })
}

func FuzzSalvageBucket(f *testing.F) {
	path := filepath.Join(f.TempDir(), "seed.db")
	s, err := openBoltStore(path)
	must(f, err)
	must(f, s.StoreLog(entry(1, "x")))
	must(f, s.Close())
	f.Add(readFile(f, path))
	f.Fuzz(func(t *testing.T, data []byte) {
		path := filepath.Join(t.TempDir(), "log.db")
		must(t, os.WriteFile(path, data, 0o600))
		Salvage(BoltDB, path, 0, func(*hraft.Log) {})
	})
}
