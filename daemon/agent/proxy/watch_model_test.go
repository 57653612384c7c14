// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

var modelSeeds = flag.Uint64("seeds", 300, "how many schedules TestWatch_Model runs")

// Programs stall, members lag, streams break, and the cluster is compacted and restored.
// Each watcher gets every event from its start on, once and in order, or is canceled for
// a reason. Progress is true and never leads back. A seed fixes the steps, but not the
// order of the goroutines.
func TestWatch_Model(t *testing.T) {
	for seed := range *modelSeeds {
		passed := t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newWatchModel(t, seed)
				defer m.close()
				for range 200 {
					m.step()
				}
				m.finish()
			})
		})
		if !passed {
			return
		}
	}
}

// watchModel is a proxy between a modelMember and programs.
type watchModel struct {
	*testing.T
	random    *rand.Rand
	member    *modelMember
	proxy     *Proxy
	programs  []*modelProgram
	histories map[uint64]*modelHistory // by cluster ID
	lastID    int64
	close     func()
}

// modelProgram is a program's watch stream. It stalls unless the model reads from it.
type modelProgram struct {
	grpc.ServerStream
	ctx       context.Context
	requests  chan *message
	responses chan []byte

	watchers    map[int64]*modelWatcher
	hasProgress bool // since the model last cleared it
}

// modelWatcher is what a program knows about a watcher.
type modelWatcher struct {
	request   *pb.WatchCreateRequest
	history   *modelHistory // nil before it is created
	next      int64         // where a client would resume
	canceling bool
}

func (p *modelProgram) Context() context.Context { return p.ctx }

func (p *modelProgram) RecvMsg(into any) error {
	select {
	case m := <-p.requests:
		*into.(*message) = *m
		return nil
	case <-p.ctx.Done():
		return p.ctx.Err()
	}
}

func (p *modelProgram) SendMsg(m any) error {
	select {
	case p.responses <- m.(*message).data.Materialize():
		return nil
	case <-p.ctx.Done():
		return p.ctx.Err()
	}
}

func newWatchModel(t *testing.T, seed uint64) *watchModel {
	first := &modelHistory{cluster: 1, keys: []string{"", ""}}
	m := &watchModel{T: t, random: rand.New(rand.NewPCG(seed, 0)), histories: map[uint64]*modelHistory{1: first}}
	m.member = &modelMember{t: t, history: first, applied: 1}
	m.member.changed = sync.NewCond(&m.member.mu)
	m.proxy = New(m.member, Options{})
	m.proxy.hub(false).buffer.limit = 300 << m.random.IntN(6) // from one response on
	ctx, cancel := context.WithCancel(t.Context())
	var handlers sync.WaitGroup
	for range 1 + m.random.IntN(3) {
		p := &modelProgram{ctx: ctx, requests: make(chan *message, 1000), responses: make(chan []byte), watchers: map[int64]*modelWatcher{}}
		m.programs = append(m.programs, p)
		down := startWatchCall(t, m.proxy.budget, m.proxy.connect())
		down.ServerStream = p
		handlers.Go(func() {
			if err := m.proxy.serveWatch(down); ctx.Err() == nil {
				t.Errorf("a stream has ended: %v", err)
			}
		})
	}
	m.close = func() {
		cancel()
		handlers.Wait()
		m.proxy.Close(t.Context())
	}
	return m
}

var modelKeys = []string{"a", "b", "c"}

func (m *watchModel) step() {
	p, member := m.programs[m.random.IntN(len(m.programs))], m.member
	switch n := m.random.IntN(100); {
	case n < 35:
		m.write(modelKeys[m.random.IntN(len(modelKeys))])
	case n < 55:
		m.read(p, m.random.IntN(20))
	case n < 65:
		m.create(p)
	case n < 71:
		m.cancel(p)
	case n < 78:
		p.requests <- encoded(m, progressRequest())
	case n < 83: // to a member that may lag
		member.change(func() {
			member.link++
			member.applied = max(1, member.history.compacted, member.history.revision()-m.random.Int64N(2)*m.random.Int64N(6))
		})
	case n < 85:
		member.change(func() {
			member.history.compacted = max(member.history.compacted, member.applied-m.random.Int64N(10))
		})
	case n < 89:
		member.change(func() { member.slow = m.random.IntN(3) == 0 })
	case n < 99:
		time.Sleep(2 * maxRetryDelay) // of the test's own clock
	default:
		m.restore()
	}
	if m.random.IntN(4) > 0 {
		synctest.Wait()
	}
}

func (m *watchModel) write(key string) {
	m.member.change(func() {
		m.member.history.keys = append(m.member.history.keys, key)
		m.member.applied = m.member.history.revision()
	})
}

// restore begins a new cluster from an earlier revision.
func (m *watchModel) restore() {
	m.member.change(func() {
		old := m.member.history
		restored := &modelHistory{cluster: old.cluster + 1, keys: slices.Clone(old.keys[:2+m.random.Int64N(old.revision())])}
		m.histories[restored.cluster] = restored
		m.member.history, m.member.applied = restored, restored.revision()
		m.member.link++
	})
}

func (m *watchModel) create(p *modelProgram) {
	r := &pb.WatchCreateRequest{Key: []byte(modelKeys[m.random.IntN(2)]), ProgressNotify: m.random.IntN(2) == 0}
	if m.random.IntN(3) > 0 {
		r.StartRevision = max(1, m.member.history.revision()-10+m.random.Int64N(20))
	}
	m.request(p, r)
}

// request asks for a watcher under a new ID.
func (m *watchModel) request(p *modelProgram, r *pb.WatchCreateRequest) {
	m.lastID++
	r.WatchId = m.lastID
	p.watchers[r.WatchId] = &modelWatcher{request: r}
	p.requests <- encoded(m, createRequest(r))
}

// cancel cancels a program's oldest watcher.
func (m *watchModel) cancel(p *modelProgram) {
	for id := range m.lastID + 1 {
		if w := p.watchers[id]; w != nil && !w.canceling {
			w.canceling = true
			p.requests <- encoded(m, cancelRequest(id))
			return
		}
	}
}

// read checks up to limit responses, and returns their number.
func (m *watchModel) read(p *modelProgram, limit int) int {
	for n := range limit {
		synctest.Wait()
		select {
		case b := <-p.responses:
			r := new(pb.WatchResponse)
			if err := proto.Unmarshal(b, r); err != nil {
				m.Fatal(err)
			}
			m.check(p, r)
		default:
			return n
		}
	}
	return limit
}

func (m *watchModel) check(p *modelProgram, r *pb.WatchResponse) {
	switch w := p.watchers[r.WatchId]; {
	case r.WatchId == allWatchers:
		p.hasProgress = true
		for _, w := range p.watchers {
			if w.history != nil {
				m.advance(w, r, r.Header.Revision+1)
			}
		}
	case w == nil:
		if !r.Canceled {
			m.Fatalf("got %v after the end of the watcher", r)
		}
	case r.Created:
		w.history, w.next = m.histories[r.Header.ClusterId], w.request.StartRevision
		if r.Header.Revision > w.history.revision() {
			m.Fatalf("got %v at revision %d", r, w.history.revision())
		}
		if w.next == 0 {
			w.next = r.Header.Revision + 1
		}
	case r.Canceled:
		missed := w.history != m.member.history || w.next < w.history.compacted
		if r.CompactRevision == 0 && !w.canceling || r.CompactRevision > 0 && !missed {
			m.Fatalf("%v at revision %d is canceled without a reason: %v", w.request, w.next, r)
		}
		delete(p.watchers, r.WatchId)
	case len(r.Events) == 0:
		m.advance(w, r, r.Header.Revision+1)
	default:
		for _, e := range r.Events {
			m.advance(w, r, e.Kv.ModRevision)
			w.next++
		}
	}
}

// advance checks a response that claims that a watcher has all events before a revision.
func (m *watchModel) advance(w *modelWatcher, r *pb.WatchResponse, next int64) {
	switch {
	case r.Header.ClusterId != w.history.cluster:
		m.Fatalf("%v of cluster %d got %v", w.request, w.history.cluster, r)
	case next < w.next:
		m.Fatalf("%v is led back from revision %d by %v", w.request, w.next, r)
	case slices.Contains(w.history.keys[w.next:next], string(w.request.Key)):
		m.Fatalf("%v at revision %d has missed events before %v", w.request, w.next, r)
	}
	w.next = next
}

// settle lets the programs read until nothing happens any more.
func (m *watchModel) settle() {
	for read := 1; read > 0; {
		time.Sleep(5 * maxRetryDelay) // of the test's own clock
		read = 0
		for _, p := range m.programs {
			read += m.read(p, 1000)
		}
	}
}

// finish ends the faults. Then all watchers get their last events, and progress.
func (m *watchModel) finish() {
	m.member.change(func() { m.member.slow = false })
	m.settle()
	for slices.ContainsFunc(m.programs, m.awaitsStart) {
		m.write("c")
	}
	m.write("a")
	m.write("b")
	m.settle()
	for _, p := range m.programs {
		p.hasProgress = false
		p.requests <- encoded(m, progressRequest())
	}
	m.settle()
	for _, p := range m.programs {
		for _, w := range p.watchers {
			if w.history != m.member.history || w.next != w.history.revision()+1 || !p.hasProgress {
				m.Fatalf("%v is stuck at revision %d of %d; progress: %t", w.request, w.next, m.member.history.revision(), p.hasProgress)
			}
		}
	}
}

func (m *watchModel) awaitsStart(p *modelProgram) bool {
	for _, w := range p.watchers {
		if w.request.StartRevision > m.member.history.revision() {
			return true
		}
	}
	return false
}
