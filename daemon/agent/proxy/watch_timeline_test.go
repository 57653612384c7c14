// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

func TestTimeline_EndsWhenTheClusterGoesBack(t *testing.T) {
	m, restored := startMember(t), startMember(t)
	conn := startProxy(t, m.conn, Options{})
	old := startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("k")})
	for range 5 {
		old.until(m.put(t, "k", "lost"))
	}
	now := restored.put(t, "k", "restored")
	m.mu.Lock()
	m.socket = restored.socket
	m.mu.Unlock()
	m.cut()

	w := startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("k")})
	if got := w.created.Header.Revision; got != now {
		t.Fatalf("a new watcher begins after revision %d, want %d", got, now)
	}
	if events := w.until(restored.put(t, "k", "new")); len(events) != 1 {
		t.Errorf("the new watcher got %v", events)
	}
	if r := old.receive(); !r.Canceled || r.CompactRevision != now || r.CancelReason != reasonRestored {
		t.Errorf("the old watcher got %v, want its end at revision %d", r, now)
	}
}

func TestTimeline_CancelsAStartRevisionRequestedBeforeARestore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		p := m.programs[0]
		m.request(p, &pb.WatchCreateRequest{Key: []byte("a")})
		m.write("a")
		m.settle()
		m.member.change(func() { m.member.slow = true })
		m.request(p, &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		synctest.Wait()
		m.restore()
		m.member.change(func() { m.member.slow = false })
		m.settle()
		for _, w := range p.watchers {
			t.Errorf("%v continues in the restored cluster", w.request)
		}
	})
}
