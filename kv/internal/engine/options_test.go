// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"testing"
)

func TestTableBytes_LimitsWhatACompactionRewrites(t *testing.T) {
	const limit = 2 << 20
	options := (&DB{Corruption: new(CorruptionNote)}).pebbleOptions
	small, usual := options(Options{TableBytes: limit}), options(Options{})
	for level, size := range small.TargetFileSizes {
		if size > limit {
			t.Errorf("tables of level %d have %d bytes", level, size)
		}
	}
	if total := int64(small.MemTableSize) + small.LBaseMaxBytes; total > 10*limit {
		t.Errorf("a memtable and the base level have %d bytes", total)
	}
	if large := options(Options{TableBytes: 1 << 30}); large.TargetFileSizes != usual.TargetFileSizes || large.MemTableSize != usual.MemTableSize {
		t.Errorf("a large disk changes the sizes to %v and %d", large.TargetFileSizes, large.MemTableSize)
	}
}
