// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
	"github.com/cleatd/cleat/watch"
)

// deleteMany stores keys, deletes them in one revision, and puts one more key before and after
// that. It returns the events of the deletion as text, with the previous values.
func (s *testServer) deleteMany(t *testing.T, keys, valueBytes int, beforeDelete func()) (events []string) {
	t.Helper()
	txn, value := new(pb.TxnRequest), strings.Repeat("v", valueBytes)
	for n := range keys {
		op := putKeyOp(fmt.Sprintf("k/%05d", n))
		op.GetRequestPut().Value = []byte(value)
		txn.Success, events = append(txn.Success, op), append(events, fmt.Sprintf("DELETE k/%05d [%s]", n, value))
	}
	s.apply(t, state.TxnCommand(state.Identity{}, txn))
	beforeDelete()
	s.put(t, "k-before", "1")
	s.apply(t, state.DeleteRangeCommand(state.Identity{}, &pb.DeleteRangeRequest{Key: []byte("k/"), RangeEnd: []byte("k0")}))
	s.put(t, "k-after", "2")
	return events
}

func TestWatch_LargeRevisionArrivesWholeAndInOrder(t *testing.T) {
	for name, c := range map[string]struct {
		keys, valueBytes int
		store            kv.Options
		fragment         bool
	}{
		"many keys in the event cache": {keys: 6000, valueBytes: 100},
		"many keys on disk":            {keys: 6000, valueBytes: 100, store: kv.Options{EventCacheBytes: 1}},
		"a large delete in fragments":  {keys: 6000, valueBytes: 500, store: kv.Options{LargeDeleteBytes: 1}, fragment: true},
		"large previous values":        {keys: 60, valueBytes: 100_000},
	} {
		t.Run(name, func(t *testing.T) {
			if c.store.LargeDeleteBytes > 0 { // which moves the previous values into tables
				unraced.Skip(t, "Pebble would record a stack trace for each of 24,000 reads of a file")
			}
			s := startServerOn(t, c.store, nil)
			r := &pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true, Fragment: c.fragment}
			live, late := s.watchStream(t), s.watchStream(t)
			events := s.deleteMany(t, c.keys, c.valueBytes, func() { r.StartRevision = live.create(r).Header.Revision + 1 })
			late.create(r)
			for _, w := range []*testWatch{live, late} {
				w.want(0, "PUT k-before=1")
				var got []string
				responses := 0
				for more := true; more; responses++ {
					response := w.receive()
					for _, e := range response.Events {
						got = append(got, eventText(e))
					}
					more = response.Fragment
				}
				if strings.Join(got, "\n") != strings.Join(events, "\n") || (responses > 1) != c.fragment {
					t.Fatalf("got %d events in %d responses, which are not the %d of the delete", len(got), responses, len(events))
				}
				w.want(0, "PUT k-after=2")
			}
		})
	}
}

func TestWatch_RevisionBeyondTheMemoryCancelsOnlyItsWatcher(t *testing.T) {
	unraced.Skip(t, "reads thousands of previous values from tables")
	s := startServer(t, nil)
	s.resize(budget.Events, 4<<20)
	w := s.watchStream(t)
	s.deleteMany(t, 6000, 1500, func() {})
	deleted := s.store.Revision() - 1

	w.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), PrevKv: true, StartRevision: deleted - 1})
	w.want(0, "PUT k-before=1")
	if r := w.receive(); !r.Canceled || r.CompactRevision != deleted+1 || !strings.Contains(r.CancelReason, "memory-bytes") {
		t.Fatalf("got %d events, canceled %v at revision %d: %q", len(r.Events), r.Canceled, r.CompactRevision, r.CancelReason)
	}
	w.create(&pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("k0"), StartRevision: deleted})
	if r := w.receive(); len(r.Events) != 6000 {
		t.Errorf("a watcher without previous values got %d events: %q", len(r.Events), r.CancelReason)
	}
}

func TestWatch_OrdinaryRevisionArrivesWithTheLeastMemory(t *testing.T) {
	unraced.Skip(t, "reads thousands of previous values from tables")
	for name, c := range map[string]struct{ keys, valueBytes, maxRequestBytes int }{
		"many small events":         {6000, 1300, 1536 << 10},
		"blocks that are half full": {60, 132_000, 1536 << 10},
		"four large requests":       {4, 3<<20 - 100, 3 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t, func(config *Config) { config.MaxRequestBytes = c.maxRequestBytes })
			s.admission.SetLimits(s.divideMemory(128 << 20))
			s.deleteMany(t, c.keys, c.valueBytes, func() {})
			deleted := s.store.Revision() - 1

			w := s.watchStream(t)
			w.create(&pb.WatchCreateRequest{Key: []byte("k/"), RangeEnd: []byte("k0"), PrevKv: true, StartRevision: deleted})
			if r := w.receive(); len(r.Events) != c.keys {
				t.Errorf("got %d events, want %d: %q", len(r.Events), c.keys, r.CancelReason)
			}
			conn := s.dialWebsocket(t, "/v3/watch")
			sendText(t, conn, fmt.Sprintf(`{"create_request":{"key":"ay8=","range_end":"azA=","prev_kv":true,"start_revision":"%d"}}`, deleted))
			expectMessage(t, conn, `"created":true`)
			expectMessage(t, conn, base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "k/%05d", c.keys-1)))
		})
	}
}

func TestWatch_KeyThatALargeRevisionRecreatesHasNoPreviousValue(t *testing.T) {
	s := startServer(t, nil)
	fill := new(pb.TxnRequest)
	for n := range 6000 {
		fill.Success = append(fill.Success, putKeyOp(fmt.Sprintf("k/%05d", n)))
	}
	s.apply(t, state.TxnCommand(state.Identity{}, fill))
	all := &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: []byte("k/"), RangeEnd: []byte{0}}}
	s.apply(t, state.TxnCommand(state.Identity{}, &pb.TxnRequest{Success: []*pb.RequestOp{{Request: all}, putKeyOp("k/00007")}}))

	w := s.watchStream(t)
	w.create(&pb.WatchCreateRequest{
		Key: []byte("k/"), RangeEnd: []byte("k0"), PrevKv: true, StartRevision: s.store.Revision(),
		Filters: []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE},
	})
	if r := w.receive(); len(r.Events) != 1 || r.Events[0].Kv.Version != 1 || r.Events[0].PrevKv != nil {
		t.Errorf("got %v, want one new key without a previous value", r.Events)
	}
}

// canceledAfterOneEvent is the context of a client that goes away while blocks are filled.
type canceledAfterOneEvent struct {
	context.Context
	blocks *wire.EventBlocks
}

func (c canceledAfterOneEvent) Err() error {
	if c.blocks.Empty() {
		return nil
	}
	return context.Canceled
}

// Otherwise the sender would read every previous value for nobody, while other streams wait
// for its turn.
func TestWatch_CanceledStreamStopsEncodingALargeRevision(t *testing.T) {
	s := startServer(t, nil)
	s.watchStream(t).create(&pb.WatchCreateRequest{Key: []byte("other")})
	s.deleteMany(t, 6000, 10, func() {})
	blocks := &wire.EventBlocks{Limit: 1 << 20}
	w := &watchStream{server: s.services.watch, stream: &rpcStream{ctx: canceledAfterOneEvent{t.Context(), blocks}}}
	for open := range w.server.open.Range {
		w.stream.caller = open.(*watchStream).stream.caller
	}
	defer w.dropClaim()

	target := &watcher{permit: permit{reads: kv.Range{Key: []byte("k/"), End: []byte("k0")}}, prevKV: true}
	granted, err := w.fillBlocks(blocks, target, []*watch.Event{{Revision: s.store.Revision() - 1}})
	if granted || !errors.Is(err, context.Canceled) || blocks.Empty() {
		t.Errorf("granted: %t, no events: %t, %v; want it to be canceled after the first event", granted, blocks.Empty(), err)
	}
}
