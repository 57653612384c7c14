// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

type fakeHistory struct {
	revision, compacted int64
	done                chan struct{}
}

func (h *fakeHistory) Revision() int64 { return h.revision }

func (h *fakeHistory) Compacted() int64 { return h.compacted }

func (h *fakeHistory) CompactionDone(int64) <-chan struct{} { return h.done }

func TestDeleteQuota_CountsDeletesUntilTheyAreCompacted(t *testing.T) {
	const share = 1 << 20
	h, q := &fakeHistory{revision: 5, done: make(chan struct{})}, new(deleteQuota)
	q.room.Store(&deleteRoom{share: share, short: true, store: h})
	expect := func(what string, cost int64, want bool) func(bool) {
		t.Helper()
		done, ok := q.Reserve(cost)
		if ok != want {
			t.Fatalf("%s: accepted is %v, want %v", what, ok, want)
		}
		return done
	}
	expect("more than the share", share+1, false)
	expect("one that deletes nothing", share, true)(false)
	done := expect("the share", share, true)
	expect("beside one in flight", share/2, false)
	done(true)
	for range smallDeletesRoom / smallDelete {
		expect("a small one", smallDelete, true)(true)
	}
	expect("too many small ones", smallDelete, false)
	h.compacted = 5
	expect("during the compaction", share/2, false)
	close(h.done)
	h.revision++
	expect("after the compaction", share, true)(true)
	expect("after an older compaction", share/2, false)
}

func TestDeleteQuota_NeedsNoCompactionAboveTheReserve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const share = 1 << 20
		q := new(deleteQuota)
		q.room.Store(&deleteRoom{share: share, store: &fakeHistory{revision: 5}})
		for range 3 {
			done, ok := q.Reserve(share)
			if !ok {
				t.Fatal("a settled delete still counts")
			}
			done(true)
			if _, ok := q.Reserve(share); ok {
				t.Fatal("a recent delete does not count")
			}
			for range 100 {
				if _, ok := q.Reserve(smallDelete); !ok {
					t.Fatal("a small delete was refused")
				}
			}
			time.Sleep(deleteSettleTime)
		}
	})
}

func TestClusterDisks_QuorumRoom(t *testing.T) {
	free := func(n int64) diskReport { return diskReport{status: new(admin.StatusResponse), free: n} }
	for name, c := range map[string]struct {
		second, third diskReport
		want          int64
	}{
		"a full minority does not count": {free(2), free(100), 50},
		"a full majority counts":         {free(2), free(10), 5},
		"one is down":                    {free(2), diskReport{free: 100}, 1},
		"one cannot measure":             {free(0), free(100), 50},
		"both are down":                  {diskReport{}, diskReport{}, 900},
	} {
		disks := newClusterDisks()
		disks.record(1, free(1000))
		disks.record(2, c.second)
		disks.record(3, c.third)
		disks.record(4, free(1000))
		room, voters := disks.quorumRoom(1, diskUsage{free: 1000, ballast: 100}, []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4, Learner: true}})
		if room != c.want || voters != 3 {
			t.Errorf("%s: room %d of %d voters, want %d of 3", name, room, voters, c.want)
		}
	}
}

func TestClusterDisks_QuorumRoomLeavesEachVoterItsOwnMargin(t *testing.T) {
	disks, small := newClusterDisks(), diskReport{status: new(admin.StatusResponse), free: 16 << 20, reserve: 16 << 20}
	disks.record(1, small)
	disks.record(2, small)
	disks.record(3, small)
	large := diskUsage{free: 1 << 40, ballast: maxBallast, reserve: maxReserve}
	if room, _ := disks.quorumRoom(1, large, []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}}); room != 4<<20 {
		t.Errorf("room %d, want %d", room, 4<<20)
	}
}
