// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

type kind string

const (
	put         kind = "put"
	putTwo      kind = "put two" // in one transaction
	remove      kind = "delete"  // an existing key
	removeRange kind = "delete range"
	grant       kind = "grant"   // makes no revision
	revoke      kind = "revoke"  // makes a revision if keys are attached
	compact     kind = "compact" // makes no revision
)

// operation is one request of a writer, on the writer's own keys and lease. The
// keys are in the order of their events.
type operation struct {
	writer   int
	kind     kind
	keys     []string
	value    value
	lease    int64
	revision int64
}

func (op *operation) String() string {
	return fmt.Sprintf("%s %q value %d lease %x at %d of writer %d", op.kind, op.keys, op.value.id, op.lease, op.revision, op.writer)
}

// value stands for bytes that follow from it: no two operations have the same id.
type value struct {
	id   uint64
	size int
}

func (v value) bytes() []byte {
	var key [32]byte
	binary.BigEndian.PutUint64(key[:], v.id)
	b := binary.BigEndian.AppendUint64(nil, v.id)
	b = append(b, make([]byte, v.size)...)
	_, _ = rand.NewChaCha8(key).Read(b[8:]) // never fails
	return b
}

// record is a key's value with its revisions.
type record struct {
	value                       value
	create, mod, version, lease int64
}

func (i record) keyValue(key string) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{
		Key: []byte(key), Value: i.value.bytes(),
		CreateRevision: i.create, ModRevision: i.mod, Version: i.version, Lease: i.lease,
	}
}

// model is the keys that a member should have.
type model map[string]record

// apply applies an operation at a revision and returns its events.
func (m model) apply(op *operation, rev int64) []*clientv3.Event {
	var events []*clientv3.Event
	for _, key := range op.keys {
		if op.kind != put && op.kind != putTwo {
			delete(m, key)
			events = append(events, &clientv3.Event{Type: clientv3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte(key), ModRevision: rev}})
			continue
		}
		next := m[key]
		next.version++
		if next.version == 1 {
			next.create = rev
		}
		next.mod, next.value, next.lease = rev, op.value, op.lease
		m[key] = next
		events = append(events, &clientv3.Event{Type: clientv3.EventTypePut, Kv: next.keyValue(key)})
	}
	return events
}

// attachedTo returns the keys of a lease, sorted.
func (m model) attachedTo(lease int64) []string {
	var keys []string
	for key, i := range m {
		if i.lease == lease {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// compare returns the first difference from the member's records.
func (m model) compare(have []*mvccpb.KeyValue) error {
	if len(have) != len(m) {
		return fmt.Errorf("%d keys, want %d", len(have), len(m))
	}
	for i, key := range slices.Sorted(maps.Keys(m)) {
		if err := sameRecord(have[i], m[key].keyValue(key)); err != nil {
			return err
		}
	}
	return nil
}

func sameEvents(have, want []*clientv3.Event) error {
	if len(have) != len(want) {
		return fmt.Errorf("%d events, want %d", len(have), len(want))
	}
	for i := range have {
		if have[i].Type != want[i].Type {
			return fmt.Errorf("%s %q, want %s %q", have[i].Type, have[i].Kv.Key, want[i].Type, want[i].Kv.Key)
		}
		if err := sameRecord(have[i].Kv, want[i].Kv); err != nil {
			return err
		}
	}
	return nil
}

func sameRecord(have, want *mvccpb.KeyValue) error {
	if bytes.Equal(have.Key, want.Key) && bytes.Equal(have.Value, want.Value) && have.CreateRevision == want.CreateRevision &&
		have.ModRevision == want.ModRevision && have.Version == want.Version && have.Lease == want.Lease {
		return nil
	}
	return fmt.Errorf("have %s, want %s", describe(have), describe(want))
}

func describe(r *mvccpb.KeyValue) string {
	return fmt.Sprintf("%q = %.8x… of %d bytes, created %d, changed %d, version %d, lease %x",
		r.Key, r.Value, len(r.Value), r.CreateRevision, r.ModRevision, r.Version, r.Lease)
}

// history is the operations that all writers of a member have sent.
type history struct {
	mu         sync.Mutex
	operations map[int64]*operation // by revision: acknowledged, or found after a kill
	valueIDs   uint64               // number of ids given out
	newest     int64                // largest revision in a response
	compacted  int64                // revision of the last compaction; 0: none
	checked    int64                // newest revision of the last check

	acknowledgements int
}

func newHistory() *history {
	return &history{operations: map[int64]*operation{}, newest: 1, checked: 1}
}

// newestRevision returns a revision that every later write must exceed.
func (h *history) newestRevision() int64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.newest
}

func (h *history) valueID() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.valueIDs++
	return h.valueIDs
}

// compactable chooses a revision to compact at. It was checked before, because
// unchecked revisions are needed to find operations with unknown outcome.
func (h *history) compactable(rng *rand.Rand) (at int64, may bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	from := max(h.compacted, 1) + 1
	if from > h.checked {
		return 0, false
	}
	return from + rng.Int64N(h.checked-from+1), true
}

// acknowledge records an acknowledged operation. floor was the newest revision
// when it was sent.
func (h *history) acknowledge(op *operation, rev, floor int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acknowledgements++
	h.newest = max(h.newest, rev)
	if op.kind == compact {
		h.compacted = max(h.compacted, op.revision)
	}
	if len(op.keys) == 0 {
		if rev < floor {
			return fmt.Errorf("%s: answered with revision %d after %d", op, rev, floor)
		}
		return nil
	}
	if rev <= floor {
		return fmt.Errorf("%s: got revision %d after %d", op, rev, floor)
	}
	if other := h.operations[rev]; other != nil {
		return fmt.Errorf("%s: got revision %d, which belongs to %s", op, rev, other)
	}
	h.operations[rev] = op
	return nil
}
