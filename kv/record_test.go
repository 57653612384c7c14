// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"testing"

	"github.com/cleatd/cleat/kv/internal/codec"
)

func FuzzRecord(f *testing.F) {
	f.Add([]byte(NewRecord([]byte("k"), []byte("v"), 2, 3, 4, 5)))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := Record(b)
		_, _, _, _, _, _ = r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease()
		_ = Record(codec.Stored(r).CloneWithoutValue())
		_, _ = decodeHead(b)
		_, _ = decodeHistory(b)
		_, _, _, _ = decodeVersionedKey(b)
		_, _ = decodeHistoryKey(b)
		_, _ = decodeNumber(b)
	})
}
