// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"flag"
	"fmt"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
	"github.com/cleatd/cleat/watch"
)

var flowEvents = flag.Int("events", 200_000, "how many events pass a client that has stopped reading")

const (
	flowPerTxn = 100
	// flowWindow is the flow-control window of a client that does not read.
	flowWindow = 64 << 10

	flowCache    = 16 << 20
	flowMemtable = 4 << 20
)

// eventSource is a server with a steady flow of events: each transaction puts
// the next hundred of its keys, in turn.
type eventSource struct {
	*testServer
	t       testing.TB
	kv      pb.KVClient
	keys    int
	value   string
	written int
}

// newEventSource uses a store that keeps little in memory, so that its size is
// steady early.
func newEventSource(t testing.TB, keys int) *eventSource {
	s := startServerOn(t, kv.Options{EventCacheBytes: 512 << 10, CacheBytes: flowCache, MemtableBytes: flowMemtable}, nil)
	return &eventSource{testServer: s, t: t, keys: keys, kv: pb.NewKVClient(s.dial(t)), value: strings.Repeat("v", 100)}
}

func (r *eventSource) key(event int) string     { return fmt.Sprintf("key%06d", event%r.keys) }
func (r *eventSource) revision(event int) int64 { return 2 + int64(event/flowPerTxn) }

// write puts events through the socket. No write may take long.
func (r *eventSource) write(events int) {
	r.t.Helper()
	for range events / flowPerTxn {
		txn := &pb.TxnRequest{}
		for range flowPerTxn {
			put := &pb.PutRequest{Key: []byte(r.key(r.written)), Value: fmt.Appendf(nil, "%08d%s", r.written, r.value)}
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
			r.written++
		}
		ctx, cancel := context.WithTimeout(r.t.Context(), testprocess.Timeout)
		response, err := r.kv.Txn(ctx, txn)
		cancel()
		if err != nil || response.Header.Revision != r.revision(r.written-1) {
			r.t.Fatalf("after %d events: %v, %v", r.written, response.GetHeader(), err)
		}
	}
}

func (r *eventSource) compare(e *mvccpb.Event, event int) error {
	if e.Type != mvccpb.Event_PUT || e.Kv.ModRevision != r.revision(event) || string(e.Kv.Key) != r.key(event) ||
		!strings.HasPrefix(string(e.Kv.Value), fmt.Sprintf("%08d", event)) || len(e.Kv.Value) != 8+len(r.value) {
		return fmt.Errorf("got %s at %d, want event %d", e.Kv.Key, e.Kv.ModRevision, event)
	}
	return nil
}

// watch opens a stream on its own connection, with a window of fixed size.
func (r *eventSource) watch() pb.Watch_WatchClient {
	r.t.Helper()
	c, err := grpc.NewClient("unix:"+r.socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithInitialWindowSize(flowWindow), grpc.WithInitialConnWindowSize(flowWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = c.Close() })
	stream, err := pb.NewWatchClient(c).Watch(r.t.Context())
	if err != nil {
		r.t.Fatal(err)
	}
	return stream
}

func (r *eventSource) create(stream pb.Watch_WatchClient, create *pb.WatchCreateRequest) {
	r.t.Helper()
	if err := stream.Send(watchCreate(create)); err != nil {
		r.t.Fatal(err)
	}
	if response, err := stream.Recv(); err != nil || !response.Created || response.Canceled {
		r.t.Fatalf("got %v, %v", response, err)
	}
}

// watchSingleKeys watches each key with a watcher of its own, on one stream. It
// reports whenever they have received as many events as there are keys.
func (r *eventSource) watchSingleKeys() (progress <-chan int) {
	stream := r.watch()
	for i := range r.keys {
		r.create(stream, key(r.key(i)))
	}
	reached := make(chan int, 1000)
	go func() {
		defer close(reached)
		got, sum := make([]int, r.keys), 0
		for {
			response, err := stream.Recv()
			if err != nil {
				return // the test has ended, or its context
			}
			for _, e := range response.Events {
				i := int(response.WatchId)
				if err := r.compare(e, i+got[i]*r.keys); err != nil {
					r.t.Errorf("watcher %d: %v", i, err)
					return
				}
				got[i]++
				sum++
				if sum%r.keys == 0 {
					reached <- sum
				}
			}
		}
	}()
	return reached
}

func (r *eventSource) await(reached <-chan int) {
	r.t.Helper()
	for n := range reached {
		if n == r.written {
			return
		}
	}
	r.t.Fatal("the stream of single-key watchers ended")
}

// built reports whether the test was built with a setting.
func built(key, value string) bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.Contains(info.Settings, debug.BuildSetting{Key: key, Value: value})
}

func reachable() int {
	runtime.GC()
	runtime.GC() // frees what the first one left in pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

// reachableAtRest returns the size of the reachable heap while no compaction is
// running, because compactions need memory: the minimum, once it has not fallen
// for a while.
func reachableAtRest() int {
	least := reachable()
	for same := 0; same < 20; same++ {
		if size := reachable(); size < least-64<<10 {
			least, same = size, 0
		}
	}
	return least
}

// unsteady is how much the heap varies because of the store and its caches.
// Without cgo, and sometimes with the race detector, Pebble's memory is in the
// heap.
func unsteady(racing bool) int {
	const pools = 5 << 20
	if built("CGO_ENABLED", "1") && !racing {
		return pools
	}
	return pools + flowCache + 2*flowMemtable
}

// A client that stops reading costs at most the events of one cursor and two
// responses: one that gRPC is sending and one that waits. Ten thousand other
// watchers and the writer are not delayed, and the client misses no event when
// it reads again.
func TestWatch_MemoryIsBoundedWhenClientStopsReading(t *testing.T) {
	unraced.Skip(t, "measures memory")
	if testing.Short() {
		t.Skip("sends hundreds of thousands of events")
	}
	keys, events := 10_000, *flowEvents
	racing := built("-race", "true")
	if racing {
		keys, events = 1000, min(events, 20_000)
	}
	r := newEventSource(t, keys)
	reached := r.watchSingleKeys()
	r.write(max(events/4, 5*keys)) // more than the store keeps in memory
	r.await(reached)
	const buffer = watch.MaxPendingBytes + 2*(watch.MaxBatchBytes+watch.MaxBatchBytes/2) + 2*flowWindow
	before := reachableAtRest()
	most := before + buffer + unsteady(racing)

	stalled, first := r.watch(), r.written
	r.create(stalled, &pb.WatchCreateRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	for range 4 {
		r.write(events / 4)
		r.await(reached)
		eventually(t, func() error { // running compactions need memory
			size := reachable()
			if size > most {
				return fmt.Errorf("after %d events the heap is %d KiB, want at most %d", r.written-first, size>>10, most>>10)
			}
			t.Logf("after %d events the heap is %d KiB, was %d, limit %d", r.written-first, size>>10, before>>10, most>>10)
			return nil
		})
	}
	r.readAll(stalled, first)
}

// readAll checks that the client receives every event from first on, in order.
func (r *eventSource) readAll(stream pb.Watch_WatchClient, first int) {
	r.t.Helper()
	for next := first; next < r.written; {
		response, err := stream.Recv()
		if err != nil {
			r.t.Fatal(err)
		}
		for _, e := range response.Events {
			if err := r.compare(e, next); err != nil {
				r.t.Fatal(err)
			}
			next++
		}
	}
}

// A batch of deletions is small, but the deleted values may be large. A watcher
// that wants previous values gets them in several responses, split between
// revisions.
func TestWatch_PreviousValuesComeInSmallResponses(t *testing.T) {
	s := startServer(t, func(c *Config) { c.MaxRequestBytes = 10_000 })
	const keys, value, most = 60, 100_000, 10_000 + grpcOverheadBytes + 200_000
	for i := range keys {
		s.put(t, fmt.Sprintf("k%02d", i), strings.Repeat("v", value))
	}
	for i := range keys {
		s.remove(t, fmt.Sprintf("k%02d", i))
	}
	w := s.watchStream(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("k"), RangeEnd: []byte("l"), StartRevision: keys + 2, PrevKv: true})
	seen := 0
	for seen < keys {
		r := w.receive()
		if size := proto.Size(r); size > most {
			t.Errorf("a response of %d bytes with %d events", size, len(r.Events))
		}
		for _, e := range r.Events {
			if want := fmt.Sprintf("k%02d", seen); string(e.PrevKv.GetKey()) != want || len(e.PrevKv.Value) != value {
				t.Fatalf("got %s with %d bytes, want %s", e.PrevKv.GetKey(), len(e.PrevKv.GetValue()), want)
			}
			seen++
		}
		if last := r.Events[len(r.Events)-1].Kv.ModRevision; r.Header.Revision < last || (seen < keys && r.Header.Revision != last) {
			t.Errorf("header at %d with events up to %d", r.Header.Revision, last)
		}
	}
}
