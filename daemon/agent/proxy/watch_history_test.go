// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/api/budget"
)

// createMany requests more watchers of the key a than may read history at once.
func (m *watchModel) createMany(p *modelProgram, start int64) {
	for range 3 * maxHistoryStreams {
		m.request(p, &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: start, ProgressNotify: true})
	}
}

// loseFeeds makes all watchers fall behind at once.
func (m *watchModel) loseFeeds() {
	h := m.proxy.hub(false)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, f := range h.feeds {
		h.removeFeed(f)
	}
}

func (m *watchModel) wantStreams(limit int) {
	m.Helper()
	synctest.Wait()
	m.member.change(func() {
		if m.member.streams > limit {
			m.Errorf("the member has %d streams, want at most %d", m.member.streams, limit)
		}
	})
}

func TestHistory_FutureWatchersTakeNoStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		m.createMany(m.programs[0], 100)
		m.settle()
		m.wantStreams(1)
		m.write("a")
		m.loseFeeds()
		m.settle()
		m.wantStreams(1)
		m.finish()
	})
}

func TestHistory_TakesFewStreamsForOneClientStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		m.write("a")
		m.createMany(m.programs[0], 1)
		m.settle()
		m.member.change(func() { m.member.slow = true })
		m.write("a")
		h := m.proxy.hub(false)
		if err := h.observe(h.currentTimeline(), &watchResponse{cluster: 1, revision: 3}); err != nil {
			t.Fatal(err)
		}
		m.loseFeeds()
		m.wantStreams(1 + maxHistoryStreams)
		m.finish()
	})
}

// Backpressure on a stream to the member would delay all programs that share its connection.
func TestHistory_StalledProgramHoldsNoStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWatchModel(t, 0)
		defer m.close()
		for range 20 {
			m.write("a")
		}
		m.request(m.programs[0], &pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 1})
		for range 3 {
			m.read(m.programs[0], 2)
			time.Sleep(5 * maxRetryDelay) // of the test's own clock
			m.wantStreams(1)
		}
		m.finish()
	})
}

// Watchers pass between their feeds and the history whenever the pool of events is full.
func TestHistory_ModelWithLittleMemoryForEvents(t *testing.T) {
	for seed := range *modelSeeds / 3 {
		synctest.Test(t, func(t *testing.T) {
			m := newWatchModel(t, seed)
			b := m.proxy.budget
			defer func() {
				m.close()
				if held := b.pools.Used()[budget.Events]; held != 0 || len(b.pools.Waiting(budget.Events)) > 0 {
					t.Errorf("seed %d: %d bytes of events or a claim are left", seed, held)
				}
			}()
			others := b.connect("others")
			for i := range 200 {
				if i%20 == 0 { // room for up to five messages
					others.Close()
					others = b.fill(budget.Events, budget.Spare)
					others.Give(budget.Events, m.random.Int64N(10<<10))
				}
				m.step()
			}
			others.Close()
			m.finish()
		})
	}
}
