// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"errors"
	"slices"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
)

// payload is a received wrapperspb.BytesValue. Receiving the next message into the same
// payload reuses its memory. With gRPC's codec, every byte of a checkpoint would be
// copied twice and become garbage.
type payload struct {
	message []byte
	value   []byte // a part of message
}

var errPayload = errors.New("peer: corrupt message")

// payloadCodec adds the decoding of payloads to the protobuf codec.
type payloadCodec struct{ encoding.CodecV2 }

func (c payloadCodec) Unmarshal(data mem.BufferSlice, to any) error {
	p, ok := to.(*payload)
	if !ok {
		return c.CodecV2.Unmarshal(data, to)
	}
	p.message, p.value = slices.Grow(p.message[:0], data.Len())[:data.Len()], nil
	if data.CopyTo(p.message) == 0 { // protobuf omits an empty value
		return nil
	}
	number, kind, tagBytes := protowire.ConsumeTag(p.message)
	if number != 1 || kind != protowire.BytesType {
		return errPayload
	}
	value, fieldBytes := protowire.ConsumeBytes(p.message[tagBytes:])
	if tagBytes+fieldBytes != len(p.message) {
		return errPayload
	}
	p.value = value
	return nil
}
