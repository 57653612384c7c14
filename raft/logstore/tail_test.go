// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"runtime"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"
)

func liveBytes() int64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func TestTail_KeepsNoBufferOfAFullSegment(t *testing.T) {
	const segments, entryBytes = 16, 1 << 20
	s, data := open(t, WAL, t.TempDir()), strings.Repeat("x", entryBytes)
	defer closeStore(t, s)
	before := liveBytes()
	for i := range uint64(segments) {
		if err := s.StoreLog(entry(i+1, data)); err != nil {
			t.Fatal(err)
		}
	}
	if grown := liveBytes() - before; grown > segments*entryBytes/2 {
		t.Errorf("%d full segments keep %d bytes in memory", segments, grown)
	}
	for i := range uint64(segments) {
		var l hraft.Log
		if err := s.GetLog(i+1, &l); err != nil || string(l.Data) != data {
			t.Errorf("entry %d has %d bytes, %v", i+1, len(l.Data), err)
		}
	}
}
