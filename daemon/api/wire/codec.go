// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
)

// Message is a protobuf message in wire format. The codec takes
// ownership of its bytes.
type Message []byte

// Buffers is a protobuf message in wire format, in one or more buffers.
// gRPC returns pooled buffers to their pool after sending them.
type Buffers mem.BufferSlice

// Size returns the encoded size of a response that [Codec] has yet to marshal.
func Size(response any) int {
	switch r := response.(type) {
	case Message:
		return len(r)
	case Buffers:
		return mem.BufferSlice(r).Len()
	case proto.Message:
		return proto.Size(r)
	}
	return 0
}

// Free releases the buffers of a response that is not going to be sent.
func Free(response any) {
	if buffers, ok := response.(Buffers); ok {
		mem.BufferSlice(buffers).Free()
	}
}

// Codec is protobuf, and passes encoded messages through. Only our servers use
// it; it is not registered, so clients in this process keep gRPC's codec.
type Codec struct {
	Sent, Received prometheus.Counter
}

func (c Codec) Marshal(v any) (mem.BufferSlice, error) {
	var out mem.BufferSlice
	switch v := v.(type) {
	case Message:
		out = mem.BufferSlice{mem.SliceBuffer(v)}
	case Buffers:
		out = mem.BufferSlice(v)
	case proto.Message:
		b, err := proto.Marshal(v)
		if err != nil {
			return nil, fmt.Errorf("encode %T: %w", v, err)
		}
		out = mem.BufferSlice{mem.SliceBuffer(b)}
	default:
		return nil, fmt.Errorf("api: cannot encode a %T", v)
	}
	c.Sent.Add(float64(out.Len()))
	return out, nil
}

// Sized receives a request of a stream, and the size that it had when it was encoded. Such
// requests have no lists of messages, so one that [protofield.Measure] accepts needs no reservation.
type Sized struct {
	Message proto.Message
	Bytes   int
}

// Encoded receives a request that is decoded later. Its owner calls either Decode or Free.
type Encoded struct{ mem.Buffer }

// Decode frees the buffer. Its error is the one that gRPC has for a malformed request.
func (e *Encoded) Decode(m proto.Message) error {
	err := decodeKnown.Unmarshal(e.ReadOnlyData(), m)
	e.Free()
	e.Buffer = nil
	if err != nil {
		return status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
	}
	return nil
}

func (c Codec) Unmarshal(data mem.BufferSlice, v any) error {
	c.Received.Add(float64(data.Len()))
	b := data.MaterializeToBuffer(&buffers)
	if e, ok := v.(*Encoded); ok {
		e.Buffer = b
		return nil
	}
	defer b.Free()
	switch v := v.(type) {
	case *Sized:
		v.Bytes = b.Len()
		if _, err := protofield.Measure(v.Message.ProtoReflect().Descriptor(), b.ReadOnlyData()); err != nil {
			return err
		}
		return decodeKnown.Unmarshal(b.ReadOnlyData(), v.Message)
	case proto.Message:
		return decodeKnown.Unmarshal(b.ReadOnlyData(), v)
	}
	return fmt.Errorf("api: cannot decode a %T", v)
}

// decodeKnown drops the fields that this version does not know. Requests become
// commands in the log, where a newer member would obey a field that this one
// ignores, and their states would differ.
var decodeKnown = proto.UnmarshalOptions{DiscardUnknown: true}

// Name is the content subtype that clients request.
func (Codec) Name() string { return "proto" }
