// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"compress/gzip"
	"fmt"
	"io"
	"sync"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"
)

// message is a message in wire format. It may be sent more than once; whoever has
// received it frees it.
type message struct{ data mem.BufferSlice }

func messageOf(encoded []byte) *message { return &message{mem.BufferSlice{mem.SliceBuffer(encoded)}} }

func marshal(m proto.Message) (*message, error) {
	b, err := proto.Marshal(m)
	return messageOf(b), err
}

// unmarshal decodes a message and frees it.
func (m *message) unmarshal(into proto.Message) error {
	defer m.free()
	return proto.Unmarshal(m.data.Materialize(), into)
}

func (m *message) free() {
	m.data.Free()
	m.data = nil
}

func (m *message) start(n int) []byte {
	var b []byte
	for _, part := range m.data {
		if b = append(b, part.ReadOnlyData()[:min(n-len(b), part.Len())]...); len(b) == n {
			break
		}
	}
	return b
}

// codec passes a message on as it came.
type codec struct{}

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(*message)
	if !ok {
		return nil, fmt.Errorf("proxy: cannot send a %T", v)
	}
	m.data.Ref() // gRPC frees what it has sent
	return m.data, nil
}

func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(*message)
	if !ok {
		return fmt.Errorf("proxy: cannot receive a %T", v)
	}
	data.Ref() // gRPC frees its own reference when this function returns
	m.data = data
	return nil
}

// Name is part of the content type, as which all clients and members expect
// Protocol Buffers.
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
