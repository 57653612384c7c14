// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"bytes"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

func FuzzPayloadCodec_AgreesWithProtobuf(f *testing.F) {
	for _, seed := range []string{"", "\x0a", "\x0a\x01x", "\x0a\x02x", "\x12\x01x", "\x80"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, input []byte) {
		p := &payload{message: []byte("previous"), value: []byte("previous")}
		decode := func(b []byte) error {
			return payloadCodec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(b[:len(b)/2]), mem.SliceBuffer(b[len(b)/2:])}, p)
		}
		var want wrapperspb.BytesValue
		if decode(input) == nil && (proto.Unmarshal(input, &want) != nil || !bytes.Equal(p.value, want.Value)) {
			t.Errorf("decoded %q as %q, protobuf as %q", input, p.value, want.Value)
		}
		encoded, _ := proto.Marshal(wrapperspb.Bytes(input)) // cannot fail
		if err := decode(encoded); err != nil || !bytes.Equal(p.value, input) {
			t.Errorf("received %q, %v; want %q", p.value, err, input)
		}
	})
}
