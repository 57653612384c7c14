// SPDX-License-Identifier: Apache-2.0

package codec

import (
	"bytes"
	"testing"

	"github.com/cleatd/cleat/internal/compressed"
)

func TestRecord_FieldsRoundTrip(t *testing.T) {
	r := NewRecord([]byte("k"), []byte("v"), 2, 300, 4, -5)
	if string(r.Key()) != "k" || string(r.Value()) != "v" || r.CreateRevision() != 2 ||
		r.ModRevision() != 300 || r.Version() != 4 || r.Lease() != -5 {
		t.Errorf("%x reads as %q %q %d %d %d %d", r, r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease())
	}
	if short := Record(Stored(r).CloneWithoutValue()); short.Value() != nil || short.Lease() != -5 {
		t.Errorf("without its value: %x", short)
	}
	if short := Record(Stored(r).WithoutValue()); short.Lease() != -5 || short.Version() != 4 || short.Value() != nil || string(r.Value()) != "v" {
		t.Errorf("keys only: %x", short)
	}
}

func FuzzStoredRecord(f *testing.F) {
	value := compressed.Compress(bytes.Repeat([]byte("value"), compressed.MinLen))
	f.Add([]byte(NewCompressed(NewRecord([]byte("k"), nil, 2, 3, 4, 5), value)))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := ParseStored(b)
		if err != nil {
			return
		}
		expanded, err := r.AppendTo(nil)
		var want Checksum
		want.Add(expanded)
		if err == nil && (r.Size() != len(expanded) || r.Checksum() != want) {
			t.Errorf("size %d and checksum %v, want %v", r.Size(), r.Checksum(), want)
		}
	})
}
