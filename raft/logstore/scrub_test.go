// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"errors"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

func FuzzScrub(f *testing.F) {
	for _, kind := range []string{WAL, BoltDB} {
		path := filepath.Join(f.TempDir(), "log")
		s, err := Open(Options{Kind: kind, Path: path, SegmentSize: segmentSize})
		if err != nil {
			f.Fatal(err)
		}
		if err := errors.Join(s.StoreLogs([]*hraft.Log{entry(1, strings.Repeat("a", 2000)), entry(2, "b")}), s.Close()); err != nil {
			f.Fatal(err)
		}
		data, err := os.ReadFile(FileOf(path, 1))
		if err != nil {
			f.Fatal(err)
		}
		f.Add(data)
	}
	f.Fuzz(func(_ *testing.T, data []byte) {
		_ = verifyBatches(bytes.NewReader(data), types.SegmentInfo{BaseIndex: 1}, 2)
		w := &logWalk{last: 2, verify: func(uint64, *hraft.Log) error { return nil }}
		_ = w.leaves(math.MaxInt)(bytes.NewReader(data), int64(len(data)), os.Getpagesize())
	})
}
