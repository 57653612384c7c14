// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"context"
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	etcdclient "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	recipes "go.etcd.io/etcd/client/v3/experimental/recipes"
)

// newSession grants a lease and keeps it alive. The client renews it at a third of
// the TTL, which is when it notices a loss.
func (s *server) newSession(c *etcdclient.Client, id int64) *concurrency.Session {
	s.Helper()
	s.send(&pb.LeaseGrantRequest{ID: id, TTL: 12})
	session, err := concurrency.NewSession(c, concurrency.WithLease(etcdclient.LeaseID(id)))
	if err != nil {
		s.Fatal(err)
	}
	return session
}

// start runs a call that waits for others. The returned function records its end.
func (s *server) start(step string, act func() error) (finish func()) {
	ended := make(chan error, 1)
	go func() { ended <- act() }()
	return func() {
		s.Helper()
		s.recordResult(step, nil, <-ended)
	}
}

// awaitLockKeys waits until there are n keys below the name of a lock.
func (s *server) awaitLockKeys(c *etcdclient.Client, name string, n int64) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	for {
		r, err := c.Get(ctx, name, etcdclient.WithPrefix(), etcdclient.WithCountOnly())
		if err != nil {
			s.Fatalf("%s: want %d keys below %s: %v", s.name, n, name, err)
		}
		if r.Count == n {
			return
		}
	}
}

func (s *server) awaitSessionEnd(session *concurrency.Session) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	select {
	case <-session.Done():
		s.record("session", "ended")
	case <-ctx.Done():
		s.Fatalf("%s: the session of a revoked lease has not ended", s.name)
	}
}

// A lock passes to the next client when it is released, when its lease is revoked and
// when its key is deleted.
func TestClientMutex(t *testing.T) { compareWithEtcd(t, []variant{cleatTLS}, clientMutexes) }

func clientMutexes(s *server) {
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	var mutexes []*concurrency.Mutex
	var sessions []*concurrency.Session
	for id := range int64(3) {
		sessions = append(sessions, s.newSession(c, id+7))
		mutexes = append(mutexes, concurrency.NewMutex(sessions[id], "l"))
	}
	owns := func(i int) {
		r, err := c.Txn(ctx).If(mutexes[i].IsOwner()).Then(etcdclient.OpPut("owned", fmt.Sprint(i))).Commit()
		s.recordResult(fmt.Sprint("transaction if the owner is ", i), (*pb.TxnResponse)(r), err)
	}
	s.recordResult("lock", nil, mutexes[0].Lock(ctx))
	s.recordResult("lock again", nil, mutexes[0].Lock(ctx))
	s.record("key and header", fmt.Sprint(mutexes[0].Key(), mutexes[0].Header().Revision))
	second := s.start("second lock", func() error { return mutexes[1].Lock(ctx) })
	s.awaitKey("l/8")
	third := s.start("third lock", func() error { return mutexes[2].Lock(ctx) })
	s.awaitKey("l/9")
	owns(0)
	s.send(&pb.LeaseRevokeRequest{ID: 7})
	s.awaitSessionEnd(sessions[0])
	second()
	owns(0)
	owns(1)
	s.recordResult("unlock after the loss", nil, mutexes[0].Unlock(ctx))
	s.recordResult("lock with a revoked lease", nil, mutexes[0].Lock(ctx))
	s.send(del("l/9", ""), del("l/8", ""))
	third()
	s.recordResult("try lock after the key was deleted", nil, mutexes[1].TryLock(ctx))
	s.recordResult("unlock", nil, mutexes[1].Unlock(ctx))
	s.recordResult("unlock twice", nil, mutexes[1].Unlock(ctx))
	locker := concurrency.NewLocker(sessions[2], "other")
	locker.Lock()
	s.send(allKeys())
	locker.Unlock()
	s.recordResult("close", nil, sessions[2].Close())
	s.recordResult("close twice", nil, sessions[2].Close())
	sessions[1].Orphan()
	s.send(allKeys(), &pb.LeaseLeasesRequest{})
}

func TestClientSession(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		unknown, err := concurrency.NewSession(c, concurrency.WithLease(99))
		s.recordResult("session with an unknown lease", nil, err)
		s.awaitSessionEnd(unknown)
		own, err := concurrency.NewSession(c, concurrency.WithTTL(1000))
		if err != nil {
			s.Fatal(err)
		}
		s.send(put("a", "1"))
		_, err = c.Put(s.Context(), "b", "1", etcdclient.WithLease(own.Lease()))
		s.recordResult("put with the session's lease", nil, err)
		s.recordResult("close", nil, own.Close())
		s.awaitSessionEnd(own)
		s.send(allKeys(), &pb.LeaseLeasesRequest{})
	})
}

func TestClientElection(t *testing.T) { compareWithEtcd(t, []variant{cleatTLS}, clientElections) }

func clientElections(s *server) {
	c := s.client()
	ctx, cancel := context.WithTimeout(s.Context(), timeout)
	defer cancel()
	one, two := s.newSession(c, 7), s.newSession(c, 8)
	first, second := concurrency.NewElection(one, "e"), concurrency.NewElection(two, "e")
	observed := second.Observe(ctx)
	recordObserved := func() {
		r := <-observed
		s.recordResult("observed", (*pb.RangeResponse)(r), nil)
	}
	s.recordResult("campaign", nil, first.Campaign(ctx, "one"))
	recordObserved()
	s.record("leader key", fmt.Sprint(first.Key(), first.Rev(), first.Header().Revision))
	s.recordResult("campaign again", nil, first.Campaign(ctx, "again"))
	recordObserved()
	s.recordResult("proclaim without being elected", nil, second.Proclaim(ctx, "x"))
	finish := s.start("second lock", func() error { return second.Campaign(ctx, "two") })
	s.awaitKey("e/8")
	resumed := concurrency.ResumeElection(one, "e", first.Key(), first.Rev())
	s.recordResult("proclaim by a resumed election", nil, resumed.Proclaim(ctx, "back"))
	recordObserved()
	s.send(&pb.LeaseRevokeRequest{ID: 7})
	s.awaitSessionEnd(one)
	finish()
	recordObserved()
	s.recordResult("proclaim after the loss", nil, resumed.Proclaim(ctx, "lost"))
	s.recordResult("resign after the loss", nil, first.Resign(ctx))
	r, err := first.Leader(ctx)
	s.recordResult("leader", (*pb.RangeResponse)(r), err)
	s.recordResult("resign", nil, second.Resign(ctx))
	_, err = second.Leader(ctx)
	s.recordResult("no leader", nil, err)
	s.send(allKeys())
}

// For every isolation level, another client changes one of the keys during the
// transaction. The number of attempts, the values read and the result are compared.
func TestClientSTM(t *testing.T) {
	levels := map[string]concurrency.Isolation{
		"serializable snapshot": concurrency.SerializableSnapshot, "serializable": concurrency.Serializable,
		"repeatable reads": concurrency.RepeatableReads, "read committed": concurrency.ReadCommitted,
	}
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		ctx, cancel := context.WithTimeout(s.Context(), timeout)
		defer cancel()
		for _, level := range sortedKeys(levels) {
			for _, changed := range []string{"none", "read", "read later", "written"} {
				s.send(put("read", "r"), put("read later", "l"), put("written", "w"), put("doomed", "d"))
				attempts := 0
				var values string
				r, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
					values = stm.Get("read")
					attempts++
					if attempts == 1 {
						s.send(put(changed, "concurrent"))
					}
					values += stm.Get("read later") + stm.Get("read", "nothing")
					stm.Put("written", values)
					values += fmt.Sprint(stm.Get("written"), stm.Rev("read") > 0, stm.Rev("nothing"))
					stm.Del("doomed")
					return nil
				}, concurrency.WithIsolation(levels[level]), concurrency.WithAbortContext(ctx), concurrency.WithPrefetch("doomed"))
				// The client sends the writes in random order, so the responses are
				// not compared.
				s.recordResult(fmt.Sprint(level, " with a concurrent change of ", changed, r.Succeeded, len(r.Responses), r.Header.Revision), nil, err)
				s.record("attempts and values", fmt.Sprint(attempts, values))
				s.send(allKeys())
			}
		}
		_, err := concurrency.NewSTM(c, func(concurrency.STM) error { return fmt.Errorf("canceled by the function") })
		s.recordResult("canceled by the function", nil, err)
		ctx, cancel = context.WithCancel(ctx)
		cancel()
		_, err = concurrency.NewSTM(c, func(stm concurrency.STM) error { stm.Get("a"); return nil }, concurrency.WithAbortContext(ctx))
		s.recordResult("canceled by the caller", nil, err)
	})
}

// The keys of these recipes contain the time, so most of them are not compared.
func TestClientRecipes(t *testing.T) {
	compareWithEtcd(t, []variant{cleatTLS}, func(s *server) {
		c := s.client()
		one, two, three := s.newSession(c, 7), s.newSession(c, 8), s.newSession(c, 9)
		reader, other, writer := recipes.NewRWMutex(one, "rw"), recipes.NewRWMutex(two, "rw"), recipes.NewRWMutex(three, "rw")
		s.recordResult("read", nil, reader.RLock())
		s.recordResult("second read lock", nil, other.RLock())
		write := s.start("write", writer.Lock)
		s.awaitLockKeys(c, "rw/", 3)
		s.recordResult("read unlock", nil, reader.RUnlock())
		s.send(&pb.LeaseRevokeRequest{ID: 8}) // the lease of a reader
		write()
		read := s.start("read lock after write", reader.RLock)
		s.recordResult("write unlock", nil, writer.Unlock())
		read()
		s.recordResult("read unlock", nil, reader.RUnlock())

		queue := recipes.NewQueue(c, "queue")
		for _, v := range []string{"first", "second"} {
			s.recordResult("enqueue", nil, queue.Enqueue(v))
		}
		for range 2 {
			v, err := queue.Dequeue()
			s.recordResult("dequeue "+v, nil, err)
		}
		waited := s.start("dequeue from an empty queue", func() error { _, err := queue.Dequeue(); return err })
		s.recordResult("enqueue", nil, queue.Enqueue("third"))
		waited()
		urgent := recipes.NewPriorityQueue(c, "urgent")
		for i, v := range []string{"late", "soon", "late too"} {
			s.recordResult("enqueue", nil, urgent.Enqueue(v, uint16(5-i%2)))
		}
		for range 3 {
			v, err := urgent.Dequeue()
			s.recordResult("dequeue "+v, nil, err)
		}

		barrier := recipes.NewBarrier(c, "barrier")
		s.recordResult("hold", nil, barrier.Hold())
		s.recordResult("hold twice", nil, barrier.Hold())
		passed := s.start("pass", recipes.NewBarrier(s.client(), "barrier").Wait)
		s.recordResult("release", nil, barrier.Release())
		passed()
		s.recordResult("wait at a released barrier", nil, barrier.Wait())
		in, alongside := recipes.NewDoubleBarrier(one, "double", 2), recipes.NewDoubleBarrier(three, "double", 2)
		entered := s.start("enter", in.Enter)
		s.recordResult("enter last", nil, alongside.Enter())
		entered()
		remaining := s.start("leave", in.Leave)
		s.recordResult("leave last", nil, alongside.Leave())
		remaining()
		s.send(get("rw", "rx"), get("queue", "r"), get("double", "e"))
	})
}
