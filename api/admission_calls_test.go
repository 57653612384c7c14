// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

func http2Frame(kind, flags byte, stream uint32, payload []byte) []byte {
	b := append(binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:], kind, flags)
	return append(binary.BigEndian.AppendUint32(b, stream), payload...)
}

// grpcMessage returns the beginning of a message.
func grpcMessage(length, present int) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(length)), make([]byte, present)...)
}

func TestFrameScanner_CountsIncompleteMessages(t *testing.T) {
	const entry, headers = partialEntryBytes, 1
	data := func(stream uint32, payload ...[]byte) []byte {
		return http2Frame(frameTypeData, 0, stream, slices.Concat(payload...))
	}
	steps := []struct {
		name  string
		input []byte
		held  int64
	}{
		{"the preface", make([]byte, clientPrefaceBytes), 0},
		{"whole messages", data(1, grpcMessage(3, 3), grpcMessage(0, 0)), 0},
		{"a beginning", data(1, grpcMessage(3, 3), grpcMessage(100, 10)), entry + 10},
		{"other frames", http2Frame(headers, frameFlagPadded, 1, grpcMessage(50, 1)), entry + 10},
		{"padding", http2Frame(frameTypeData, frameFlagPadded, 1, []byte{2, 0, 0, 0, 9, 9}), entry + 13},
		{"half a prefix", data(3, []byte{0, 0}), 2*entry + 13},
		{"its rest", data(3, []byte{0, 0, 9, 1}), 2*entry + 14},
		{"the end of a message", data(1, make([]byte, 87)), entry + 1},
		{"a reset", http2Frame(frameTypeReset, 0, 3, make([]byte, 4)), 0},
		{"a message that gRPC discards", data(5, grpcMessage(1001, 500)), entry},
		{"the end of a stream", http2Frame(frameTypeData, frameFlagEndStream, 5, nil), 0},
	}
	for _, size := range []int{1, 7, 1000} {
		var s frameScanner
		for _, step := range steps {
			for piece := range slices.Chunk(step.input, size) {
				s.scan(piece, 1000)
			}
			if s.held != step.held {
				t.Errorf("%s in pieces of %d: %d bytes are held, want %d", step.name, size, s.held, step.held)
			}
		}
	}
}

func FuzzFrameScanner(f *testing.F) {
	f.Add(http2Frame(frameTypeData, 0, 1, grpcMessage(100, 10)), uint8(3))
	f.Add(http2Frame(frameTypeData, frameFlagPadded, 1, []byte{200, 1}), uint8(0))
	f.Fuzz(func(t *testing.T, input []byte, size uint8) {
		whole, pieces := frameScanner{preface: clientPrefaceBytes}, frameScanner{preface: clientPrefaceBytes}
		whole.scan(input, 1000)
		for piece := range slices.Chunk(input, int(size)+1) {
			pieces.scan(piece, 1000)
		}
		if whole.held != pieces.held || whole.held < 0 || whole.held > int64(len(input)+partialEntryBytes*len(whole.partial)) {
			t.Errorf("%d bytes are held, and %d in pieces", whole.held, pieces.held)
		}
	})
}

// replayConn reads what a client has sent.
type replayConn struct {
	net.Conn
	input  io.Reader
	closed bool
}

func (c *replayConn) Read(b []byte) (int, error) { return c.input.Read(b) }
func (c *replayConn) Close() error               { c.closed = true; return nil }

func TestPartialRequests_CloseTheConnectionWithTheMost(t *testing.T) {
	s := startServer(t, nil)
	s.admission.partial.resize(10_000)
	receive := func(present int) *replayConn {
		input := append(make([]byte, clientPrefaceBytes), http2Frame(frameTypeData, 0, 1, grpcMessage(20_000, present))...)
		raw := &replayConn{input: bytes.NewReader(input)}
		c := &conn{Conn: raw, caller: &caller{usage: s.admission.newUsage(&s.admission.network, 1)}}
		_, _, err := acceptedCredentials{s.admission}.ServerHandshake(c)
		_, readErr := io.ReadAll(c)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		return raw
	}
	large, small := receive(9000), receive(2000)
	if used := s.admission.partial.used.Load(); !large.closed || small.closed || used != 2000+partialEntryBytes {
		t.Errorf("closed: large %t, small %t; %d bytes are held", large.closed, small.closed, used)
	}
}
