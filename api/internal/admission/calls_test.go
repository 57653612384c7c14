// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/cleatd/cleat/api/internal/wire"
)

func http2Frame(kind, flags byte, stream uint32, payload []byte) []byte {
	b := append(binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:], kind, flags)
	return append(binary.BigEndian.AppendUint32(b, stream), payload...)
}

// grpcMessage returns the beginning of a message.
func grpcMessage(length, present int) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(length)), make([]byte, present)...)
}

// newTestTable returns a table with a stream of that ID.
func newTestTable(stream uint32) *callTable {
	t := &callTable{frames: frameScanner{preface: clientPrefaceBytes}, backlog: connQuota{shared: new(quota)}}
	t.calls = map[uint32]*Call{stream: {table: t, kind: streamCall}}
	return t
}

func TestCallTable_FollowsFrames(t *testing.T) {
	data := func(stream uint32, payload ...[]byte) []byte {
		return http2Frame(frameTypeData, 0, stream, slices.Concat(payload...))
	}
	steps := []struct {
		name            string
		input           []byte
		unread, missing int64
	}{
		{"whole messages", data(1, grpcMessage(3, 3), grpcMessage(0, 0)), 13, 0},
		{"a beginning", data(1, grpcMessage(3, 3), grpcMessage(100, 10)), 36, 90},
		{"other frames", http2Frame(frameTypeHeaders, frameFlagPadded, 1, grpcMessage(50, 1)), 36, 90},
		{"padding", http2Frame(frameTypeData, frameFlagPadded, 1, []byte{2, 0, 0, 0, 9, 9}), 39, 87},
		{"a stream that has ended", data(3, grpcMessage(100, 10)), 39, 87},
		{"half a prefix", data(1, make([]byte, 89)), 128, 0},
		{"its rest", data(1, []byte{0, 0, 9, 1}), 132, 8},
		{"a reset", http2Frame(frameTypeReset, 0, 1, make([]byte, 4)), 0, 8},
	}
	for _, size := range []int{1, 7, 1000} {
		table := newTestTable(1)
		call := table.calls[1]
		for _, step := range steps {
			for piece := range slices.Chunk(step.input, size) {
				table.scan(piece, 1000)
			}
			if table.unread != step.unread || call.messages.missing != step.missing {
				t.Errorf("%s in pieces of %d: %d bytes are unread and %d missing", step.name, size, table.unread, call.messages.missing)
			}
		}
	}
}

// gRPC writes whenever its buffer is full, and a payload may look like a frame.
func TestCallTable_RemovesACallWithItsLastSentFrame(t *testing.T) {
	reset := http2Frame(frameTypeReset, 0, 1, make([]byte, 4))
	trailers := http2Frame(frameTypeHeaders, frameFlagEndStream, 1, []byte{1})
	before := slices.Concat(http2Frame(frameTypeHeaders, 0, 1, []byte{1}), http2Frame(frameTypeData, 0, 1, reset),
		http2Frame(frameTypeHeaders, frameFlagEndStream, 3, nil))
	for _, last := range [][]byte{reset, trailers} {
		for _, size := range []int{1, 7, 1000} {
			table := newTestTable(1)
			for i, sent := range [][]byte{before, last} {
				for piece := range slices.Chunk(sent, size) {
					table.scanSent(piece)
				}
				if len(table.calls) != 1-i {
					t.Errorf("%d calls after %x in pieces of %d", len(table.calls), sent, size)
				}
			}
		}
	}
}

func FuzzFrameScanner(f *testing.F) {
	f.Add(http2Frame(frameTypeData, 0, 1, grpcMessage(100, 10)), uint8(3))
	f.Add(http2Frame(frameTypeData, frameFlagPadded, 1, []byte{200, 1}), uint8(0))
	f.Fuzz(func(t *testing.T, input []byte, size uint8) {
		whole, pieces := newTestTable(1), newTestTable(1)
		whole.scan(input, 1000)
		for piece := range slices.Chunk(input, int(size)+1) {
			pieces.scan(piece, 1000)
		}
		if whole.unread != pieces.unread || whole.unread < 0 || whole.unread > int64(len(input)) {
			t.Errorf("%d bytes are unread, and %d in pieces", whole.unread, pieces.unread)
		}
	})
}

func scanInFrames(table *callTable, b []byte, maxMessageBytes int64) {
	for piece := range slices.Chunk(b, 16<<10) {
		table.scan(http2Frame(frameTypeData, 0, 1, piece), maxMessageBytes)
	}
}

// The client stays within the flow control window at every step.
func TestCallTable_FullBatchDoesNotHideTheNextOne(t *testing.T) {
	compressed := func(bytes int) []byte {
		b := grpcMessage(bytes-messagePrefixBytes, bytes-messagePrefixBytes)
		b[0] = 1
		return b
	}
	const small = 16 << 10
	const perWindow = RequestWindow / small
	for _, c := range []struct {
		name       string
		max, first int
	}{
		{"default limit", 2 << 20, 2 << 20}, // a window arrives while gRPC decompresses the first request
		{"max-request-bytes of 64 KiB", 64<<10 + 512<<10, small},
	} {
		table := newTestTable(1)
		call := table.calls[1]
		scanInFrames(table, compressed(c.first), int64(c.max))
		for range perWindow {
			scanInFrames(table, compressed(small), int64(c.max))
		}
		call.Received(100)
		for range perWindow { // each request that is taken makes room for another
			call.Received(100)
			scanInFrames(table, compressed(small), int64(c.max))
		}
		if table.unread < RequestWindow {
			t.Errorf("%s: gRPC holds %d bytes, and %d are counted", c.name, RequestWindow, table.unread)
		}
	}
}

// The handler takes only the six bytes of refusedMessage. gRPC holds the rest until
// it has written the trailers.
func TestCallTable_RefusedRequestStaysCounted(t *testing.T) {
	a := newController()
	a.calls.limit.Store(0)
	table := newTestTable(1)
	table.held = &Holding{quota: &a.calls, from: &Peer{usage: a.newUsage(&a.network, 1)}}
	call := table.calls[1]
	call.kind = unaryCall
	request := grpcMessage(1<<20, 1<<20)
	scanInFrames(table, request, 2<<20)
	call.Received(len(refusedRequest))
	if held := int64(len(request) - len(refusedMessage)); table.unread < held {
		t.Errorf("gRPC holds %d bytes, and %d are counted", held, table.unread)
	}
}

func TestCallTable_SmallResponsesCount(t *testing.T) {
	a := newController()
	a.calls.limit.Store(1 << 20)
	table := &callTable{held: &Holding{quota: &a.calls, from: &Peer{usage: a.newUsage(&a.network, 1)}}}
	for range 100 {
		(&Call{table: table}).Respond(wire.Pooled(15_000, func(b []byte) []byte { return b }))
	}
	if (&Call{table: table}).expect(callBytes) {
		t.Error("small responses do not count")
	}
}
