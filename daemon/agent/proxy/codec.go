// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"compress/gzip"
	"io"
	"sync"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/internal/protofield"
)

// message is a message in wire format. It may be sent more than once; whoever has
// received it frees it.
type message struct{ data mem.BufferSlice }

func messageOf(encoded []byte) *message { return &message{mem.BufferSlice{mem.SliceBuffer(encoded)}} }

// unmarshal decodes a request, or a small response, and frees it.
func (m *message) unmarshal(into proto.Message) error {
	defer m.free()
	return m.decode(into)
}

// decode refuses a message whose shape is costly to decode. The caller bounds its lists of messages.
func (m *message) decode(into proto.Message) error {
	encoded := m.data.Materialize()
	if _, err := protofield.Measure(into.ProtoReflect().Descriptor(), encoded); err != nil {
		return err
	}
	return proto.Unmarshal(encoded, into)
}

func (m *message) free() {
	m.data.Free()
	m.data = nil
}

func (m *message) start(n int) []byte {
	var b []byte
	for _, part := range m.data {
		b = append(b, part.ReadOnlyData()[:min(n-len(b), part.Len())]...)
		if len(b) == n {
			break
		}
	}
	return b
}

// codec passes a *message on as it came. The proxy's own requests, and the responses that it
// needs decoded, go through gRPC's usual codec.
type codec struct{}

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*message)
	if !ok {
		return encoding.GetCodecV2(c.Name()).Marshal(v)
	}
	m.data.Ref() // gRPC frees what it has sent
	return m.data, nil
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(*message)
	if !ok {
		return encoding.GetCodecV2(c.Name()).Unmarshal(data, v)
	}
	data.Ref() // gRPC frees its own reference when this function returns
	m.data = data
	return nil
}

// Name is the content subtype. All clients and members expect that of Protocol Buffers.
func (codec) Name() string { return "proto" }

// inflater decompresses one request at a time, because a request can be charged with its
// full size only afterwards.
type inflater struct{ mu sync.Mutex }

func (*inflater) Type() string { return "gzip" }

func (i *inflater) Do(compressed io.Reader) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	r, err := gzip.NewReader(compressed)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(r, maxRequestBytes+1)) // gRPC refuses that size
}
