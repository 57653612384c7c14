// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/api/recipe"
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
	t.calls = map[uint32]*trackedCall{stream: {table: t, kind: streamCall}}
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

// trackedCalls returns the number of calls in all tables, and their unread bytes.
func (s *testServer) trackedCalls() (calls int, unread int64) {
	s.admission.mu.Lock()
	defer s.admission.mu.Unlock()
	for u := range s.admission.conns {
		u.calls.mu.Lock()
		calls, unread = calls+len(u.calls.calls), unread+u.calls.unread
		u.calls.mu.Unlock()
	}
	return calls, unread
}

func (s *testServer) awaitTrackedCalls(t *testing.T, want int) {
	t.Helper()
	eventually(t, func() error {
		if calls, unread := s.trackedCalls(); calls != want || unread != 0 || want == 0 && s.admission.calls.usedBytes() != 0 {
			return fmt.Errorf("%d calls with %d unread bytes, want %d", calls, unread, want)
		}
		return nil
	})
}

func TestCalls_LargeRequestIsRefusedAlone(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	s.admission.calls.limit.Store(1 << 20)
	conn := s.dial(t)
	w := watchOn(t, conn)
	w.create(key("k"))
	_, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 1<<20)})
	wantStatus(t, "a put that does not fit", err, errTooManyRequests)
	_, err = pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, 3<<20)})
	if err == nil || !strings.Contains(err.Error(), "larger than max") {
		t.Errorf("a put that is too large: %v", err)
	}
	put(t, pb.NewKVClient(conn), "k", []byte("v"))
	w.want(0, "PUT k=v")
	s.awaitTrackedCalls(t, 1) // also those that only the server has ended
}

func TestCalls_WithoutTheirRequestCount(t *testing.T) {
	s := startServer(t, nil)
	s.admission.calls.limit.Store(1 << 20)
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(t.Context(), "x", strings.Repeat("x", 50<<10)))
	defer cancel()
	conn := s.dial(t)
	for range 20 {
		if _, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, pb.KV_Range_FullMethodName); err != nil {
			t.Fatal(err)
		}
	}
	wantStatus(t, "a put", putKey(ctx, conn, "k"), errTooManyRequests)
	wantStatus(t, "a put of another connection", putKey(t.Context(), s.dial(t), "k"), nil)
	w := watchOn(t, conn)
	if r := w.create(key("k")); r.Canceled {
		t.Errorf("a watch: %v", r)
	}
	cancel()
	s.awaitTrackedCalls(t, 1)
}

func TestCalls_UnsentResponsesCount(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	s.put(t, "e/1", strings.Repeat("v", 500<<10))
	s.admission.calls.limit.Store(1 << 20)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	conn, request := s.dialNarrow(t), &recipe.LeaderRequest{Name: []byte("e")}
	unread, err := conn.NewStream(ctx, &grpc.StreamDesc{}, "/"+electionService+"/Leader")
	if err != nil || unread.SendMsg(request) != nil {
		t.Fatal(err)
	}
	if _, err := unread.Header(); err != nil {
		t.Fatal(err)
	}
	_, err = recipe.NewElectionClient(conn).Leader(ctx, request)
	wantStatus(t, "a second call", err, errTooManyRequests)
	cancel()
	s.awaitTrackedCalls(t, 0)

	a := s.admission
	table := &callTable{held: &holding{quota: &a.calls, from: &caller{usage: a.newUsage(&a.network, 1)}}}
	for range 100 {
		(&trackedCall{table: table}).respond(wire.Pooled(15_000, func(b []byte) []byte { return b }))
	}
	if (&trackedCall{table: table}).expect(callBytes) {
		t.Error("small responses do not count")
	}
}

// The sender is blocked, because the client reads slowly.
func TestCalls_UnreadRequestsCountByTheirSize(t *testing.T) {
	s := startSmall(t, 64<<20)
	s.admission.open.limit.Store(1 << 20)
	w := watchOn(t, s.dialNarrow(t))
	w.create(watchOfList())
	refused := watchCreate(&pb.WatchCreateRequest{Key: make([]byte, 1<<10), StartRevision: -1})
	eventually(t, func() error {
		if w.send(refused); s.admission.events.used.Load() == 0 {
			return errors.New("no response is unsent")
		}
		return nil
	})
	for range 100 {
		w.send(refused)
	}
	eventually(t, func() error {
		if used := s.admission.backlog.used.Load(); used == 0 || used > 1<<20 {
			return fmt.Errorf("%d bytes are counted", used)
		}
		return nil
	})
	s.admission.backlog.resize(0)
	_ = w.stream.Send(refused) // the connection may be closed already
	eventually(t, func() error {
		if !s.shed(t, shedPartial) {
			return errors.New("the connection is open")
		}
		return nil
	})
	s.awaitNothingOpen(t)
}
