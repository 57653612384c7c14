// SPDX-License-Identifier: Apache-2.0

package history

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/RaduBerinde/btreemap"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// model is the keys at a revision, with the semantics of etcd's API. What it
// returns does not change later.
type model struct {
	keys   *btreemap.BTreeMap[string, *mvccpb.KeyValue]
	leased map[int64]int // number of keys with each lease
}

func newModel() *model {
	return &model{keys: btreemap.New[string, *mvccpb.KeyValue](16, strings.Compare), leased: map[int64]int{}}
}

func (m *model) clone() *model { return &model{keys: m.keys.Clone(), leased: maps.Clone(m.leased)} }

func (m *model) get(key string) *mvccpb.KeyValue {
	_, kv, _ := m.keys.Get(key)
	return kv
}

// set changes a key, or deletes it if kv is nil, and returns what it was.
func (m *model) set(key string, kv *mvccpb.KeyValue) (prev *mvccpb.KeyValue) {
	if kv == nil {
		_, prev, _ = m.keys.Delete(key)
	} else {
		_, prev, _ = m.keys.ReplaceOrInsert(key, kv)
		m.countLease(kv, 1)
	}
	m.countLease(prev, -1)
	return prev
}

func (m *model) countLease(kv *mvccpb.KeyValue, by int) {
	if kv == nil || kv.Lease == 0 {
		return
	}
	m.leased[kv.Lease] += by
	if m.leased[kv.Lease] == 0 {
		delete(m.leased, kv.Lease)
	}
}

// withPrefix returns the keys with a prefix in order.
func (m *model) withPrefix(prefix string) iter.Seq[*mvccpb.KeyValue] {
	return func(yield func(*mvccpb.KeyValue) bool) {
		for key, kv := range m.keys.Ascend(btreemap.GE(prefix), btreemap.Max[string]()) {
			if !strings.HasPrefix(key, prefix) || !yield(kv) {
				return
			}
		}
	}
}

// firstCreated returns the key with the prefix that was created first.
func (m *model) firstCreated(prefix string) string {
	var first *mvccpb.KeyValue
	for kv := range m.withPrefix(prefix) {
		if first == nil || kv.CreateRevision < first.CreateRevision {
			first = kv
		}
	}
	return string(first.GetKey())
}

func (m *model) matches(i Condition) bool {
	kv := m.get(i.Key)
	switch i.Target {
	case pb.Compare_CREATE:
		return kv.GetCreateRevision() == i.Number
	case pb.Compare_MOD:
		return kv.GetModRevision() == i.Number
	case pb.Compare_VERSION:
		return kv.GetVersion() == i.Number
	default:
		return kv != nil && string(kv.Value) == i.Value
	}
}

// apply applies a request at a revision, and returns the expected response and
// the changes, which undo reverts.
func (m *model) apply(r Request, revision int64) (response, []change) {
	a := response{revision: revision, succeeded: !slices.ContainsFunc(r.If, func(i Condition) bool { return !m.matches(i) })}
	steps := r.branch(a.succeeded)
	a.results = make([]result, 0, len(steps))
	var changes []change
	for _, s := range steps {
		switch s.Verb {
		case Put:
			c := m.put(s, revision)
			changes = append(changes, c)
			if s.Prev {
				a.add(putResult(c.prev), true)
			} else {
				a.add(result{}, true)
			}
		case Get:
			a.add(m.find(s), false)
		default:
			found := m.find(s)
			for _, kv := range found.kvs {
				m.set(string(kv.Key), nil)
				changes = append(changes, deletion(kv, revision))
			}
			if !s.Prev {
				found.kvs = nil
			}
			a.add(found, found.count > 0)
		}
	}
	return a, changes
}

func (m *model) undo(changes []change) {
	for _, c := range slices.Backward(changes) {
		m.set(string(c.kv.Key), c.prev)
	}
}

func (m *model) put(s Step, revision int64) change {
	kv := &mvccpb.KeyValue{
		Key: []byte(s.Key), Value: []byte(s.Value), Lease: s.Lease,
		CreateRevision: revision, ModRevision: revision, Version: 1,
	}
	old := m.set(s.Key, kv)
	if old != nil {
		kv.CreateRevision, kv.Version = old.CreateRevision, old.Version+1
	}
	return change{kv: kv, prev: old}
}

// find returns the keys that a step affects.
func (m *model) find(s Step) (r result) {
	if !s.Prefix {
		if kv := m.get(s.Key); kv != nil {
			r.count, r.kvs = 1, []*mvccpb.KeyValue{kv}
		}
		return r
	}
	for kv := range m.withPrefix(s.Key) {
		r.count++
		if s.Limit == 0 || r.count <= s.Limit {
			r.kvs = append(r.kvs, kv)
		}
	}
	r.more = r.count > int64(len(r.kvs))
	return r
}

// replay applies a change of the log and notes what was before.
func (m *model) replay(c *change) error {
	kv := c.kv
	if c.deleted {
		kv = nil
	}
	c.prev = m.set(string(c.kv.Key), kv)
	if c.deleted && c.prev == nil {
		return fmt.Errorf("%s is deleted but does not exist", c.kv.Key)
	}
	return nil
}
