// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
)

func watchOfList() *pb.WatchCreateRequest {
	return &pb.WatchCreateRequest{Key: []byte("list/"), RangeEnd: []byte("list0"), StartRevision: 1}
}

// readList returns when a watcher of watchOfList has received all keys.
func (w *testWatch) readList() {
	w.t.Helper()
	for seen := 0; seen < listKeys; {
		seen += len(w.receive().Events)
	}
}

func TestWatchResponses_StreamsThatAreNotReadStayWithinTheQuota(t *testing.T) {
	s := startSmall(t, 64<<20)
	events := &s.admission.events
	for range 4 {
		conn := s.dialNarrow(t)
		for range 16 {
			stream, err := pb.NewWatchClient(conn).Watch(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			(&testWatch{t: t, stream: stream}).send(watchCreate(watchOfList()))
		}
	}
	eventually(t, func() error {
		if events.waiting.Load() == 0 {
			return errors.New("no stream waits")
		}
		return nil
	})
	if used, limit := events.used.Load(), events.limit.Load(); used > 2*limit {
		t.Errorf("%d bytes are used, the limit is %d", used, limit)
	}
	live := s.watchStream(t)
	live.create(key("k"))
	s.put(t, "k", "v")
	live.want(0, "PUT k=v")

	eventually(t, func() error {
		if s.admission.closeStalledWatchers(0); events.waiting.Load() > 0 {
			return errors.New("streams wait")
		}
		return nil
	})
	if !s.shed(t, shedStalled) {
		t.Error("no connection was closed")
	}
	reader := s.watchStream(t)
	reader.create(watchOfList())
	reader.readList()
}

func TestWatchResponses_SmallBatchesPassAFullQuota(t *testing.T) {
	s := startSmall(t, 64<<20)
	w := s.watchStream(t)
	w.create(key("k"))
	s.admission.events.resize(0)
	s.put(t, "k", "v")
	w.want(0, "PUT k=v")
	w.create(watchOfList())
	s.admission.events.resize(batchBytes)
	w.readList()
	w.cancel()
	s.awaitNothingOpen(t)
}

func TestWatchResponses_EachPieceIsProgress(t *testing.T) {
	s := startServer(t, nil)
	events := &s.admission.newUsage(&s.admission.network, 1).events
	data := bytes.Repeat([]byte("abc"), pieceBytes+1)
	pieces := mem.BufferSlice(events.count(pooledBuffer(len(data), func(b []byte) []byte { return append(b, data...) })))
	if len(pieces) != 3 || !bytes.Equal(pieces.Materialize(), data) {
		t.Fatalf("%d pieces with %d bytes", len(pieces), pieces.Len())
	}
	for i, piece := range pieces {
		events.progress.Store(0)
		piece.Free()
		if last := i == len(pieces)-1; events.progress.Load() == 0 || (events.unsent.Load() == 0) != last {
			t.Errorf("after piece %d: progress %d, %d bytes unsent", i, events.progress.Load(), events.unsent.Load())
		}
	}
}

func TestWatchResponses_InTheGatewayCount(t *testing.T) {
	s := startServer(t, nil)
	s.put(t, "k", strings.Repeat("v", 1<<20))
	const create = `{"create_request":{"key":"aw==","start_revision":1}}`
	reply, err := s.web(t).Post("http://cleat/v3/watch", "application/json", strings.NewReader(create))
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, func() error {
		if used := s.admission.events.used.Load(); used < (gatewayCopies-1)<<20 || s.admission.large.used.Load() != 0 {
			return fmt.Errorf("%d bytes are counted", used)
		}
		return nil
	})
	if _, err := io.CopyN(io.Discard, reply.Body, 1<<20); err != nil {
		t.Error(err)
	}
	_ = reply.Body.Close()
	s.awaitNothingOpen(t)

	conn, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", http.Header{})
	if err != nil {
		t.Fatal(err)
	}
	sendText(t, conn, create)
	expectMessage(t, conn, `"created":true`)
	expectMessage(t, conn, `dg=="}}]}}`)
}
