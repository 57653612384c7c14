// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/kv"
)

// FuzzDecodeRecord has protobuf's decoder as its oracle.
func FuzzDecodeRecord(f *testing.F) {
	f.Add([]byte(kv.NewRecord([]byte("k"), []byte("v"), 2, 300, 4, -5)))
	for _, unusual := range []string{
		"\x10\x02\x0a\x01k",     // out of order
		"\x0a\x01k\x0a\x01l",    // twice
		"\x0a\x01k\x10\x00",     // a zero
		"\x0a\x01k\x2a\x00",     // an empty value
		"\x0a\x01k\x10\x82\x00", // a long number
		"\x0a\x81\x00k",         // a long length
		"\x8a\x00\x01k",         // a long tag
		"\x0a\x01k\x38\x01",     // an unknown field
		"\x0a\x01k\x12\x01x",    // another type
		"\x0a\x02k",             // truncated
	} {
		f.Add([]byte(unusual))
	}
	f.Fuzz(func(t *testing.T, encoded []byte) {
		var r mvccpb.KeyValue
		wantErr := proto.Unmarshal(encoded, &r)
		want := kv.NewRecord(r.Key, r.Value, r.CreateRevision, r.ModRevision, r.Version, r.Lease)
		got, err := decodeRecord(encoded)
		if (err == nil) != (wantErr == nil) || err == nil && !bytes.Equal(got, want) {
			t.Errorf("%x is decoded as %x, %v; want %x, %v", encoded, got, err, want, wantErr)
		}
	})
}

func TestCheck_AllocatesNothingForEachChange(t *testing.T) {
	const changes = 1000
	s := newTestState(t)
	for i := range changes {
		s.put(fmt.Sprint("k", i), strings.Repeat("v", 5*i), 0)
	}
	snapshot, err := file.Open(s.save(), false)
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Close()
	allocations := testing.AllocsPerRun(1, func() {
		if _, err := Check(snapshot.Reader, 0); err != nil {
			t.Error(err)
		}
	})
	if allocations > changes/10 {
		t.Errorf("%d changes take %.0f allocations", changes, allocations)
	}
}
