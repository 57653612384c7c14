// SPDX-License-Identifier: Apache-2.0

package blockcache

import (
	"testing"

	"github.com/cockroachdb/pebble/v2"
)

func TestSizer_ReleasesWhatTablesAndReadsHaveEarned(t *testing.T) {
	const size = DefaultBytes + 3*blockCacheStep
	cache := pebble.NewCache(size)
	defer cache.Unref()
	var s Sizer
	want := func(when string, steps int) {
		t.Helper()
		if got := len(s.reserved); got != steps {
			t.Errorf("%s: %d steps are reserved, want %d", when, got, steps)
		}
	}
	s.Reserve(cache, size)
	want("at the start", 3)
	s.SetTableBytes(blockCacheStep / tableExpansion)
	want("with tables", 2)
	for range blockCacheStep / dataBlockBytes {
		s.NoteRead(1)
	}
	want("after small reads", 1)
	s.NoteRead(size)
	want("after a large read", 0)
}
