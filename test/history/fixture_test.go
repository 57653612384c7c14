// SPDX-License-Identifier: Apache-2.0

package history

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

// checkFixture is a correct history that a test extends and changes.
type checkFixture struct {
	t       testing.TB
	history *History
	log     *changeLog
	model   *model
	now     time.Duration // the time of the last request
	values  int
	clients []*Client // of generate
	made    int       // number of requests of generate

	watch        *Watcher
	secondOfPair int // index in the watcher's events
	oldRead      *operation
}

func newCheckFixture(t testing.TB) *checkFixture {
	t.Helper()
	f := &checkFixture{t: t, history: New(1), log: newChangeLog(), model: newModel(), watch: &Watcher{startRevision: 1}}
	f.history.watches = []*Watcher{f.watch}
	f.apply(f.put("r/0"))
	f.oldRead = f.apply(f.get("r/0"))
	for range 3 {
		f.apply(f.put("r/0"))
		f.apply(f.get("r/0"))
	}
	both := f.put("r/1")
	both.Then, both.single = append(both.Then, f.put("r/2").Then...), false
	f.apply(both)
	f.secondOfPair = len(f.watch.events) - 1
	f.apply(f.put("r/0"))
	return f
}

func (f *checkFixture) put(key string) Request {
	f.values++
	return Single(Step{Verb: Put, Key: key, Value: strings.Repeat("v", f.values)})
}

func (f *checkFixture) get(key string) Request { return Single(Step{Verb: Get, Key: key}) }
func (f *checkFixture) del(key string) Request { return Single(Step{Verb: Delete, Key: key}) }

func (f *checkFixture) delAll(prefix string) Request {
	return Single(Step{Verb: Delete, Key: prefix, Prefix: true})
}

func (f *checkFixture) compare() Request {
	return Request{If: []Condition{{Key: "r/0", Target: pb.Compare_VERSION, Number: 77}}}
}

// putWithLease returns a put of a new key with lease 7.
func (f *checkFixture) putWithLease() Request {
	r := f.put(fmt.Sprint(Leased, 1+f.model.leased[7]))
	r.Then[0].Lease = 7
	return r
}

// addUnapplied adds an acknowledged operation that changes nothing.
func (f *checkFixture) addUnapplied(r Request) *operation {
	f.now += time.Millisecond
	op := &operation{request: r, call: f.now, back: f.now, outcome: acknowledged, response: response{succeeded: true, changed: true}}
	f.history.operations = append(f.history.operations, op)
	return op
}

// apply applies a request as a member would.
func (f *checkFixture) apply(r Request) *operation {
	op := f.addUnapplied(r)
	a, changes := f.model.apply(r, f.log.last()+1)
	if !a.changed {
		a.revision--
	}
	for i := range a.results {
		for j, kv := range a.results[i].kvs {
			a.results[i].kvs[j] = copyKV(kv)
		}
	}
	op.response = a
	f.addChanges(changes)
	f.history.revisions.add(observation{op.back, a.revision})
	return op
}

// copyKV returns a copy, as a client has its own of each response.
func copyKV(kv *mvccpb.KeyValue) *mvccpb.KeyValue {
	if kv == nil {
		return nil
	}
	return &mvccpb.KeyValue{
		Key: bytes.Clone(kv.Key), Value: bytes.Clone(kv.Value), Lease: kv.Lease,
		CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Version: kv.Version,
	}
}

func (f *checkFixture) addChanges(changes []change) {
	for _, c := range changes {
		f.log.add(change{kv: copyKV(c.kv), deleted: c.deleted})
		f.watch.events = append(f.watch.events, change{kv: copyKV(c.kv), deleted: c.deleted})
	}
}

// forgetLast removes the last operation from the history.
func (f *checkFixture) forgetLast() {
	f.history.operations = f.history.operations[:len(f.history.operations)-1]
}

// applyTwice applies a put at two revisions. The history records the second.
func (f *checkFixture) applyTwice() *operation {
	r := f.put("r/9")
	f.apply(r)
	f.forgetLast()
	return f.apply(r)
}

// expireLease expires a lease that was granted until a point in time.
func (f *checkFixture) expireLease(until time.Duration) {
	f.apply(f.putWithLease())
	f.apply(f.putWithLease())
	f.endLease(7, Leased, until)
}

// endLease deletes the keys of a lease, which begin with a prefix.
func (f *checkFixture) endLease(id int64, prefix string, until time.Duration) {
	f.history.leases[id] = &leaseRecord{id: id, earliestEnd: until}
	_, changes := f.model.apply(Single(Step{Verb: Delete, Key: prefix, Prefix: true}), f.log.last()+1)
	f.addChanges(changes)
	f.history.revisions.add(observation{f.now, f.log.last()})
}

// holdLock puts the key of a client that waits for a lock, and records that the
// client holds it.
func (f *checkFixture) holdLock(key string) {
	f.apply(f.put(key))
	f.history.addLockHold(lockHold{key: key, prefix: "lock/a/", revision: f.log.last()})
}

// generate adds requests of several clients that overlap in time. Some have
// unknown outcomes.
func (f *checkFixture) generate(n int) {
	f.t.Helper()
	for len(f.clients) < 9 {
		c := NewClient(f.history, nil)
		c.rng = rand.New(rand.NewPCG(1, uint64(c.id)))
		f.clients = append(f.clients, c)
	}
	for range n {
		f.made++
		c := f.clients[f.made%len(f.clients)]
		r := c.next()
		if c.rng.IntN(100) == 0 {
			op := f.addUnapplied(r)
			op.outcome, op.response = []outcome{unknown, refused}[c.rng.IntN(2)], response{}
			continue
		}
		op := f.apply(r)
		op.client, op.call = c.id, op.call-time.Duration(c.rng.IntN(4_000_000))
		c.noteRevisions(r, op.response)
		if c.rng.IntN(100) == 0 {
			op.outcome, op.response = unknown, response{}
		}
		if f.made%100 == 0 {
			lease, key := int64(f.made), fmt.Sprint(Leased, "g/", f.made, "/")
			f.apply(Single(Step{Verb: Put, Key: key, Value: c.Value(), Lease: lease}))
			f.endLease(lease, key, f.now)
		}
	}
}

// check checks the history and fails the test if there is a violation.
func (f *checkFixture) check() *Result {
	f.t.Helper()
	r := f.history.check(f.log, nil)
	if len(r.Violations) > 0 || r.Porcupine != porcupine.Ok {
		f.t.Fatalf("porcupine: %s, %d violations, first: %v", r.Porcupine, len(r.Violations), r.Violations[:min(3, len(r.Violations))])
	}
	f.log = f.history.log.tail()
	f.watch = &Watcher{startRevision: f.log.last() + 1}
	f.history.watches = append(f.history.watches, f.watch)
	return r
}
