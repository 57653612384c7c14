// SPDX-License-Identifier: Apache-2.0

package kv

import "testing"

func TestRecord_FieldsRoundTrip(t *testing.T) {
	r := NewRecord([]byte("k"), []byte("v"), 2, 300, 4, -5)
	if string(r.Key()) != "k" || string(r.Value()) != "v" || r.CreateRevision() != 2 ||
		r.ModRevision() != 300 || r.Version() != 4 || r.Lease() != -5 {
		t.Errorf("%x reads as %q %q %d %d %d %d", r, r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease())
	}
	if short := r.withLeaseOnly(); short.Value() != nil || short.Lease() != -5 {
		t.Errorf("without its value: %x", short)
	}
	if short := r.withoutValue(); short.Lease() != -5 || short.Version() != 4 || short.Value() != nil || string(r.Value()) != "v" {
		t.Errorf("keys only: %x", short)
	}
}

func FuzzRecord(f *testing.F) {
	f.Add([]byte(NewRecord([]byte("k"), []byte("v"), 2, 3, 4, 5)))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := Record(b)
		_, _, _, _, _, _ = r.Key(), r.Value(), r.CreateRevision(), r.ModRevision(), r.Version(), r.Lease()
		_ = r.withLeaseOnly()
		_, _, _ = decodeVersionedValue(b)
		_, _ = decodeHistory(b)
		_, _, _, _ = decodeVersionedKey(b)
		_, _ = decodeHistoryKey(b)
		_, _ = decodeNumber(b)
	})
}
