// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// The clients of the disasters write each key of this range once, and delete none.
const witnessPrefix, witnessEnd = "\xffwitness/", "\xffwitness0"

// witness is the clients that outlive their cluster, and what they have seen. The header
// of a response tells to which history it belongs.
type witness struct {
	run       *cluster
	histories []*history
	ackedBy   map[string]*history // by key
	keys      int                 // written so far
	conns     map[*machine]*grpc.ClientConn

	watchers  []*watcher
	reads     []*pb.RangeResponse // through agents, not yet checked
	salvaging bool                // a member serves entries that may not have been committed
}

// history is what is known of one cluster.
type history struct {
	id uint64
	// writes are the keys without a lease that it has acknowledged or inherited.
	writes  map[string]*mvccpb.KeyValue
	lastAck time.Duration // when the newest acknowledged write was sent
	silent  time.Duration // since then none of its members has run; zero: one may
	applied []appliedEntry
}

// appliedEntry is a committed entry, and the revision after it.
type appliedEntry struct {
	raft.LogEnd
	revision int64
}

func (h *history) String() string { return fmt.Sprintf("cluster %x", h.id) }

// revisionAt returns a revision that every log with this end contains.
func (h *history) revisionAt(end raft.LogEnd) (revision int64) {
	for _, e := range h.applied {
		if e.Term == end.Term && e.Index <= end.Index {
			revision = max(revision, e.revision)
		}
	}
	return revision
}

func (w *witness) history(id uint64) *history {
	for _, h := range w.histories {
		if h.id == id {
			return h
		}
	}
	h := &history{id: id, writes: map[string]*mvccpb.KeyValue{}}
	w.histories = append(w.histories, h)
	return h
}

// conn reaches a member through its socket, which works with any CA.
func (w *witness) conn(m *machine) *grpc.ClientConn {
	if m.role == agent {
		return w.run.probes[m]
	}
	if w.conns[m] == nil {
		conn, err := grpc.NewClient("unix://"+m.path("socket"), grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithConnectParams(reconnect), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30)), grpc.WithDisableRetry())
		if err != nil {
			panic(err) // the configuration is always the same
		}
		w.conns[m] = conn
	}
	return w.conns[m]
}

// attend starts the clients of a machine. They run until the end.
func (w *witness) attend(m *machine, d dice) {
	if m.role == agent {
		go w.watch(m, newDice(d.Uint64(), 0))
	}
	d = newDice(d.Uint64(), 0)
	go func() {
		for {
			time.Sleep(d.duration(50*time.Millisecond, 3*time.Second))
			if !m.process.Running() {
				continue
			}
			h, _ := w.put(m) // most fail in a disaster
			for n := 0; n < 3 && m.role == agent; n++ {
				w.readCached(m, h)
			}
		}
	}()
}

// put writes a new key, and returns the history that has acknowledged it.
func (w *witness) put(m *machine) (*history, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	w.keys++
	key, sent := fmt.Sprintf("%s%05d", witnessPrefix, w.keys), host.Now()
	r, err := pb.NewKVClient(w.conn(m)).Put(ctx, &pb.PutRequest{Key: []byte(key), Value: []byte(key)})
	if err != nil {
		return nil, err
	}
	h := w.history(r.Header.ClusterId)
	h.writes[key] = &mvccpb.KeyValue{Key: []byte(key), Value: []byte(key), ModRevision: r.Header.Revision}
	w.ackedBy[key], h.lastAck = h, max(h.lastAck, sent)
	return h, nil
}

// readCached makes a read that an agent may answer itself. The history after has just
// responded through that agent; it may be nil.
func (w *witness) readCached(m *machine, after *history) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	salvaging, sent := w.salvaging, host.Now()
	r, err := pb.NewKVClient(w.conn(m)).Range(ctx, &pb.RangeRequest{Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd), Serializable: true})
	if err != nil || salvaging || w.salvaging {
		return
	}
	if h := w.history(r.Header.ClusterId); after != nil && after != h && h.silent != 0 && h.silent < sent-time.Second && after.silent == 0 {
		w.run.failf(ruleOneHistory, "%s reads from %s, which is gone, after a response of %s", m, h, after)
	}
	if n := len(w.reads); n == 0 || len(w.reads[n-1].Kvs) != len(r.Kvs) || w.reads[n-1].Header.Revision != r.Header.Revision ||
		w.reads[n-1].Header.ClusterId != r.Header.ClusterId {
		w.reads = append(w.reads, r)
	}
}

// watcher is one watch at an agent.
type watcher struct {
	agent   *machine
	start   int64
	events  []*mvccpb.KeyValue
	exempt  bool // it may have events of a salvaged member
	stopped bool
}

// watch keeps a watch open at an agent.
func (w *witness) watch(m *machine, d dice) {
	for ; ; time.Sleep(d.duration(10*time.Millisecond, time.Second)) {
		ctx, cancel := context.WithCancel(context.Background())
		create := &pb.WatchCreateRequest{Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd)}
		if n := len(w.reads); n > 0 && d.oneIn(2) {
			create.StartRevision = max(1, w.reads[n-1].Header.Revision-d.Int64N(5))
		}
		stream, err := pb.NewWatchClient(w.conn(m)).Watch(ctx)
		if err == nil && stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}) == nil {
			w.receive(&watcher{agent: m, start: create.StartRevision}, stream)
		}
		cancel()
	}
}

func (w *witness) receive(to *watcher, stream pb.Watch_WatchClient) {
	w.watchers = append(w.watchers, to)
	defer func() { to.stopped = true }()
	for {
		r, err := stream.Recv()
		if err != nil {
			return
		}
		if r.Canceled {
			if strings.Contains(r.CancelReason, "restored or recovered") {
				w.run.reach(stateWatcherCanceled)
			}
			return
		}
		if r.Created && to.start == 0 {
			to.start = r.Header.Revision + 1
		}
		for _, e := range r.Events {
			to.events, to.exempt = append(to.events, e.Kv), to.exempt || w.salvaging
		}
	}
}

// follows reports whether the open watch of an agent has an event that h has acknowledged.
func (w *witness) follows(m *machine, h *history) bool {
	return slices.ContainsFunc(w.watchers, func(o *watcher) bool {
		return o.agent == m && !o.stopped && slices.ContainsFunc(o.events, func(kv *mvccpb.KeyValue) bool { return w.ackedBy[string(kv.Key)] == h })
	})
}

// compare returns how keys differ from the writes of a history with a prefix, between two
// revisions. The history must know all that it has inherited.
func (w *witness) compare(kvs []*mvccpb.KeyValue, h *history, prefix string, first, last int64) error {
	for _, kv := range kvs {
		if by := w.ackedBy[string(kv.Key)]; by != nil && h.writes[string(kv.Key)] == nil {
			return fmt.Errorf("it has %q of %s, which %s lacks", kv.Key, by, h)
		}
	}
	return h.findAll(kvs, prefix, first, last)
}

// findAll returns an error unless kvs has the writes with a prefix, between two revisions.
func (h *history) findAll(kvs []*mvccpb.KeyValue, prefix string, first, last int64) error {
	found := map[string]*mvccpb.KeyValue{}
	for _, kv := range kvs {
		found[string(kv.Key)] = kv
	}
	for _, key := range slices.Sorted(maps.Keys(h.writes)) {
		want, got := h.writes[key], found[key]
		if strings.HasPrefix(key, prefix) && first <= want.ModRevision && want.ModRevision <= last &&
			(got.GetModRevision() != want.ModRevision || !bytes.Equal(got.GetValue(), want.Value)) {
			return fmt.Errorf("it lacks %q, which %s wrote at revision %d (found revision %d)", key, h, want.ModRevision, got.GetModRevision())
		}
	}
	return nil
}

// checkAgents requires that each read and each watch has seen a single history.
func (w *witness) checkAgents() {
	for _, r := range w.reads {
		if err := w.compare(r.Kvs, w.history(r.Header.ClusterId), witnessPrefix, 0, r.Header.Revision); err != nil {
			w.run.failf(ruleOneHistory, "a read at revision %d: %v", r.Header.Revision, err)
		}
	}
	w.reads = nil
	for _, o := range w.watchers {
		if err := w.explain(o); err != nil {
			w.run.failf(ruleOneHistory, "a watch at %s from revision %d: %v", o.agent, o.start, err)
		}
	}
	w.watchers = slices.DeleteFunc(w.watchers, func(o *watcher) bool { return o.stopped })
}

// explain returns nil if some history has exactly the events of a watcher.
func (w *witness) explain(o *watcher) error {
	if o.exempt || len(o.events) == 0 {
		return nil
	}
	last := o.start - 1
	for _, kv := range o.events {
		if kv.ModRevision <= last {
			return fmt.Errorf("revision %d follows %d", kv.ModRevision, last)
		}
		last = kv.ModRevision
	}
	var problems []error
	for _, h := range w.histories {
		err := w.compare(o.events, h, witnessPrefix, o.start, last)
		if err == nil {
			return nil
		}
		problems = append(problems, err)
	}
	return fmt.Errorf("%v", problems)
}
