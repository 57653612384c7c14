// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	hraft "github.com/hashicorp/raft"
)

func TestHeartbeat_WaitsWhileOtherMessagesAreAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const silence = 100 * time.Millisecond
		leader := &Transport{silence: silence, followers: map[hraft.ServerID]*follower{}, closed: make(chan struct{})}
		entry := &hraft.AppendEntriesRequest{Term: 2, PrevLogEntry: 7, PrevLogTerm: 1}
		start := time.Now()
		wait := func(want time.Duration, during func()) {
			t.Helper()
			sent := make(chan time.Duration)
			go func() {
				leader.awaitSilence("b", 2)
				sent <- time.Since(start)
			}()
			synctest.Wait()
			during()
			if at := <-sent; at != want {
				t.Errorf("the heartbeat was sent after %s, want %s", at, want)
			}
		}
		accept := func() { leader.noteReplicated("b", "", entry, true) }
		wait(0, func() {}) // nothing was accepted yet
		accept()
		wait(3*silence/2+silence, func() {
			for range 3 {
				time.Sleep(silence / 2)
				accept()
			}
		})
		wait(3*silence/2+silence, func() {}) // still silent
		accept()
		wait(3*silence, func() {
			time.Sleep(silence / 2)
			leader.noteReplicated("b", "", entry, false)
		})
	})
}

// startRaft runs hraft in memory, as the only voter or without a configuration. It
// returns a transport for it, and a function that passes it a heartbeat.
func startRaft(t *testing.T, id hraft.ServerID, voter bool) (*Transport, func(*hraft.AppendEntriesRequest) error) {
	t.Helper()
	h, store, snapshots := hraft.DefaultConfig(), hraft.NewInmemStore(), hraft.NewInmemSnapshotStore()
	h.LocalID, h.LogOutput = id, io.Discard
	address, own := hraft.NewInmemTransport(hraft.ServerAddress(id))
	_, sender := hraft.NewInmemTransport("sender")
	sender.Connect(address, own)
	if voter {
		if err := hraft.BootstrapCluster(h, store, store, snapshots, own, hraft.Configuration{Servers: []hraft.Server{{ID: id, Address: address}}}); err != nil {
			t.Fatal(err)
		}
	}
	r, err := hraft.NewRaft(h, new(hraft.MockFSM), store, store, snapshots, own)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Shutdown().Error() }) // always nil
	return &Transport{config: Config{Self: id, Raft: func() *hraft.Raft { return r }}}, func(request *hraft.AppendEntriesRequest) error {
		return sender.AppendEntries(id, address, request, new(hraft.AppendEntriesResponse))
	}
}

func TestHeartbeat_IsAcknowledgedForTheKnownLeaderOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, _ := startRaft(t, "leader", true)
		<-leader.config.Raft().LeaderCh()
		term := leader.config.Raft().CurrentTerm()
		follower, send := startRaft(t, "follower", false)
		if err := send(&hraft.AppendEntriesRequest{RPCHeader: leader.Header(), Term: term}); err != nil {
			t.Fatal(err)
		}
		third := &Transport{config: Config{Self: "third"}}
		for name, x := range map[string]struct {
			at, from *Transport
			term     uint64
			want     bool
		}{
			"the leader":               {follower, leader, term, true},
			"another member":           {follower, third, term, false},
			"the leader's older term":  {follower, leader, term - 1, false},
			"the leader's next term":   {follower, leader, term + 1, false},
			"a member beside a leader": {leader, third, term, false},
		} {
			request := &hraft.AppendEntriesRequest{RPCHeader: x.from.Header(), Term: x.term}
			response := x.at.respondToHeartbeat(request)
			if (response != nil) != x.want || response != nil && (!response.Success || response.Term != x.term) {
				t.Errorf("%s: %+v, want an answer: %v", name, response, x.want)
			}
		}
	})
}
