// SPDX-License-Identifier: Apache-2.0

package render

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// memory is a Store with all its revisions.
type memory struct {
	clientv3.KV
	clientv3.Watcher

	mu       sync.Mutex
	history  []map[string]string // by revision
	watchers map[chan clientv3.WatchResponse]func(string) bool
	down     error  // what reads and watches fail with
	between  func() // runs after each read
	denied   string // a key that cannot be read
	reads    int    // round trips
	returned int    // keys
}

func newMemory(pairs ...string) *memory {
	m := &memory{history: []map[string]string{{}, {}}, watchers: map[chan clientv3.WatchResponse]func(string) bool{}}
	m.put(pairs...)
	return m
}

// Close is a method of both interfaces.
func (m *memory) Close() error { return nil }

// put writes keys and values at one revision. An empty value deletes the key.
func (m *memory) put(pairs ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	next := maps.Clone(m.history[len(m.history)-1])
	revision := int64(len(m.history))
	for i := 0; i < len(pairs); i += 2 {
		next[pairs[i]] = pairs[i+1]
		if pairs[i+1] == "" {
			delete(next, pairs[i])
		}
	}
	m.history = append(m.history, next)
	for c, wants := range m.watchers {
		for i := 0; i < len(pairs); i += 2 {
			if wants(pairs[i]) {
				c <- clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{Key: []byte(pairs[i]), ModRevision: revision}}}}
			}
		}
	}
}

// fail lets reads fail, and ends all watches. With nil it works again.
func (m *memory) fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.down = err
	for c := range m.watchers {
		close(c)
		delete(m.watchers, c)
	}
}

func inRange(op clientv3.Op) func(string) bool {
	key, end := string(op.KeyBytes()), string(op.RangeBytes())
	return func(k string) bool { return k == key || end != "" && k >= key && (k < end || end == "\x00") }
}

func (m *memory) Get(_ context.Context, key string, options ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reads++
	return m.getLocked(clientv3.OpGet(key, options...))
}

func (m *memory) Txn(context.Context) clientv3.Txn { return &reads{memory: m} }

// reads is a transaction of gets.
type reads struct {
	clientv3.Txn
	memory *memory
	gets   []clientv3.Op
}

func (t *reads) Then(gets ...clientv3.Op) clientv3.Txn {
	t.gets = gets
	return t
}

func (t *reads) Commit() (*clientv3.TxnResponse, error) {
	t.memory.mu.Lock()
	defer t.memory.mu.Unlock()
	t.memory.reads++
	all := new(clientv3.TxnResponse)
	for _, op := range t.gets {
		r, err := t.memory.getLocked(op)
		if err != nil {
			return nil, err
		}
		all.Responses = append(all.Responses, &pb.ResponseOp{Response: &pb.ResponseOp_ResponseRange{ResponseRange: (*pb.RangeResponse)(r)}})
	}
	return all, nil
}

func (m *memory) getLocked(op clientv3.Op) (*clientv3.GetResponse, error) {
	if m.down != nil {
		return nil, m.down
	}
	if m.denied != "" && inRange(op)(m.denied) {
		return nil, rpctypes.ErrPermissionDenied
	}
	revision := op.Rev()
	if revision == 0 {
		revision = int64(len(m.history) - 1)
	}
	response := &clientv3.GetResponse{Header: &pb.ResponseHeader{Revision: revision}}
	at := m.history[revision]
	for _, k := range slices.Sorted(maps.Keys(at)) {
		if inRange(op)(k) {
			response.Kvs = append(response.Kvs, &mvccpb.KeyValue{Key: []byte(k), Value: []byte(at[k])})
		}
	}
	m.returned += len(response.Kvs)
	if m.between != nil {
		m.mu.Unlock()
		m.between()
		m.mu.Lock()
	}
	return response, nil
}

func (m *memory) Watch(ctx context.Context, key string, options ...clientv3.OpOption) clientv3.WatchChan {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := make(chan clientv3.WatchResponse, 1000)
	if m.down != nil {
		close(c)
		return c
	}
	op := clientv3.OpGet(key, options...)
	wants := inRange(op)
	for revision := op.Rev(); revision < int64(len(m.history)); revision++ {
		for k := range m.history[revision] {
			if wants(k) && m.history[revision][k] != m.history[revision-1][k] {
				c <- clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{Key: []byte(k), ModRevision: revision}}}}
			}
		}
	}
	m.watchers[c] = wants
	context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		if _, open := m.watchers[c]; open {
			close(c)
			delete(m.watchers, c)
		}
	})
	return c
}

var errAway = errors.New("the cluster is away")
