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
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

const (
	// The clients of the disasters write each key of this range once, and delete none.
	witnessPrefix, witnessEnd = "\xffwitness/", "\xffwitness0"
	// Only the keys of this range change once they exist. No history has them.
	scratchPrefix, scratchEnd = "\xffscratch/", "\xffscratch0"
)

// witness is the clients that outlive their cluster, and what they have seen. The header
// of a response tells to which history it belongs.
type witness struct {
	run       *cluster
	histories []*history          // the oldest first; a cluster that loses writes gets another
	ackedBy   map[string]*history // by key
	meanings  map[int64]meaning   // by revision
	keys      int                 // written so far
	conns     map[*machine]*grpc.ClientConn

	hushed  int // reasons for which only the operator writes
	writing int // writes of the others in flight

	watchers  []*watcher
	sightings []*pb.RangeResponse // reads through agents and backups, not yet checked
	salvaging bool                // a member serves entries that may not have been committed
}

// history is what is known of one cluster.
type history struct {
	id uint64
	// writes are the keys that it has acknowledged or inherited.
	writes  map[string]*mvccpb.KeyValue
	lastAck time.Duration // when the newest acknowledged write was sent
	silent  bool          // none of its members runs
	applied []appliedEntry
}

// appliedEntry is a committed entry, and the revision after it.
type appliedEntry struct {
	raft.LogEnd
	revision int64
}

func newHistory(id uint64) *history { return &history{id: id, writes: map[string]*mvccpb.KeyValue{}} }

func (h *history) String() string { return fmt.Sprintf("cluster %x", h.id) }

func (h *history) learn(kvs []*mvccpb.KeyValue) {
	for _, kv := range kvs {
		if key := string(kv.Key); !strings.HasPrefix(key, scratchPrefix) && h.writes[key] == nil {
			h.writes[key] = kv
		}
	}
}

// revision returns that of its last write.
func (h *history) revision() (last int64) {
	for _, kv := range h.writes {
		last = max(last, kv.ModRevision)
	}
	return last
}

// revisionAt returns a revision that every log with this end contains.
func (h *history) revisionAt(end raft.LogEnd) (revision int64) {
	for _, e := range h.applied {
		if e.Term == end.Term && e.Index <= end.Index {
			revision = max(revision, e.revision)
		}
	}
	return revision
}

// history returns the newest one of a cluster.
func (w *witness) history(id uint64) *history {
	for _, h := range slices.Backward(w.histories) {
		if h.id == id {
			return h
		}
	}
	w.histories = append(w.histories, newHistory(id))
	return w.history(id)
}

// conn reaches a member through its socket, which works with any CA, and an agent as root.
func (w *witness) conn(m *machine) *grpc.ClientConn {
	if m.role == agent {
		return m.redial(w.run.probes[m])
	}
	return w.socket(m)
}

// socket has another user at an agent, whose upstream connection is its own.
func (w *witness) socket(m *machine) *grpc.ClientConn {
	if w.conns[m] == nil {
		w.conns[m] = m.newClient(insecure.NewCredentials(), m.dialSocket)
	}
	return m.redial(w.conns[m])
}

// redial ends the backoff of a connection to a machine that serves again.
func (m *machine) redial(conn *grpc.ClientConn) *grpc.ClientConn {
	if m.ready && m.process.Running() && conn.GetState() == connectivity.TransientFailure {
		conn.ResetConnectBackoff()
		time.Sleep(time.Millisecond)
	}
	return conn
}

// attend starts the clients of a machine. They run until the end.
func (w *witness) attend(m *machine, d dice) {
	d = newDice(d.Uint64(), 0)
	if m.role == agent {
		go func() {
			for ; ; time.Sleep(d.duration(10*time.Millisecond, 500*time.Millisecond)) {
				w.watch(&watcher{agent: m})
			}
		}()
	}
	go func() {
		for {
			time.Sleep(d.duration(100*time.Millisecond, 3*time.Second))
			if w.hushed == 0 && m.process.Running() {
				w.writing++
				_, _ = w.put(m, 0) // most fail in a disaster
				w.writing--
			}
			if m.role == agent {
				w.read(w.conn(m), true, 100*time.Millisecond)
				w.read(w.socket(m), true, 100*time.Millisecond)
			}
		}
	}()
}

// hush stops the writes of those clients.
func (w *witness) hush() (resume func()) {
	for w.hushed++; w.writing > 0; {
		time.Sleep(10 * time.Millisecond)
	}
	return func() { w.hushed-- }
}

// put writes a new key.
func (w *witness) put(m *machine, lease int64) (*pb.ResponseHeader, error) {
	conn := w.conn(m)
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	w.keys++
	key, sent := fmt.Appendf(nil, "%s%05d", witnessPrefix, w.keys), host.Now()
	r, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: key, Lease: lease})
	if err != nil {
		return nil, err
	}
	h := w.history(r.Header.ClusterId)
	h.writes[string(key)] = &mvccpb.KeyValue{Key: key, Value: key, ModRevision: r.Header.Revision, Lease: lease}
	w.ackedBy[string(key)], h.lastAck = h, max(h.lastAck, sent)
	w.noteMeaning(r.Header, string(key))
	return r.Header, nil
}

// read reads all written keys through an agent, whose cache may respond if the read is
// serializable. It returns nil if that fails.
func (w *witness) read(conn *grpc.ClientConn, serializable bool, timeout time.Duration) *history {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	salvaging := w.salvaging
	r, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd), Serializable: serializable})
	if err != nil {
		return nil
	}
	if !salvaging && !w.salvaging {
		w.sight(r)
	}
	return w.history(r.Header.ClusterId)
}

// sight records the keys at a revision for checkSightings.
func (w *witness) sight(r *pb.RangeResponse) {
	if n := len(w.sightings); n == 0 || len(w.sightings[n-1].Kvs) != len(r.Kvs) || !proto.Equal(w.sightings[n-1].Header, r.Header) {
		w.sightings = append(w.sightings, r)
	}
}

// watcher is one watch at an agent.
type watcher struct {
	agent   *machine
	cluster uint64 // to which its revisions belong; zero: the one that confirms it
	start   int64
	events  []*mvccpb.KeyValue
	exempt  bool // it may have events of a salvaged member
	stopped bool
}

// last returns the revision of its last event, or zero.
func (o *watcher) last() int64 {
	if len(o.events) == 0 {
		return 0
	}
	return o.events[len(o.events)-1].ModRevision
}

func openWatch(ctx context.Context, conn *grpc.ClientConn, create *pb.WatchCreateRequest) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	return stream, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
}

// watch runs a watcher until it is canceled, or its stream breaks.
func (w *witness) watch(o *watcher) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	stream, err := openWatch(ctx, w.conn(o.agent), &pb.WatchCreateRequest{Key: []byte(witnessPrefix), RangeEnd: []byte(witnessEnd), StartRevision: o.start})
	if err != nil {
		return
	}
	w.watchers = append(w.watchers, o)
	defer func() { o.stopped = true }()
	for {
		r, err := stream.Recv()
		if err != nil || r.Canceled {
			if strings.Contains(r.GetCancelReason(), "restored or recovered") {
				w.run.reach(stateWatcherCanceled)
			}
			return
		}
		if r.Created && o.cluster == 0 {
			o.cluster, o.start = r.Header.ClusterId, r.Header.Revision+1
		}
		if len(r.Events) > 0 && r.Header.ClusterId != o.cluster {
			w.run.failf(ruleOneHistory, "a watch at %s from revision %d of cluster %x gets events of cluster %x", o.agent, o.start, o.cluster, r.Header.ClusterId)
		}
		for _, e := range r.Events {
			o.events, o.exempt = append(o.events, e.Kv), o.exempt || w.salvaging
		}
	}
}

// watches reports whether an agent has an open watch of a cluster that has reached a revision.
func (w *witness) watches(m *machine, h *history, revision int64) bool {
	return slices.ContainsFunc(w.watchers, func(o *watcher) bool {
		return o.agent == m && !o.stopped && o.cluster == h.id && o.last() >= revision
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
			(got.GetModRevision() != want.ModRevision || got.GetLease() != want.Lease || !bytes.Equal(got.GetValue(), want.Value)) {
			return fmt.Errorf("it lacks %q, which %s wrote at revision %d (found revision %d)", key, h, want.ModRevision, got.GetModRevision())
		}
	}
	return nil
}

// checkSightings requires that each read, backup and watch has seen a single history.
func (w *witness) checkSightings() {
	for _, r := range w.sightings {
		if err := w.explain(r.Kvs, r.Header.ClusterId, 0, r.Header.Revision); err != nil && r.Header.MemberId == 0 {
			w.run.failf(ruleBackup, "a backup of revision %d: %v", r.Header.Revision, err)
		} else if err != nil {
			w.run.failf(ruleOneHistory, "a read at revision %d: %v", r.Header.Revision, err)
		}
	}
	w.sightings = nil
	for _, o := range w.watchers {
		err, last := w.explain(o.events, o.cluster, o.start, o.last()), o.start-1
		for _, kv := range o.events {
			if kv.ModRevision <= last {
				err = fmt.Errorf("revision %d follows %d", kv.ModRevision, last)
			}
			last = kv.ModRevision
		}
		if err != nil && !o.exempt {
			w.run.failf(ruleOneHistory, "a watch at %s from revision %d: %v", o.agent, o.start, err)
		}
	}
	w.watchers = slices.DeleteFunc(w.watchers, func(o *watcher) bool { return o.stopped })
}

// explain returns nil if a history of a cluster has exactly these keys between two revisions.
func (w *witness) explain(kvs []*mvccpb.KeyValue, cluster uint64, first, last int64) (err error) {
	for _, h := range w.histories {
		if h.id != cluster {
			continue
		}
		if err = w.compare(kvs, h, witnessPrefix, first, last); err == nil {
			break
		}
	}
	return err
}
