// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/raft"
)

type fakeHistory struct {
	revision, compacted int64
	done                chan struct{}
}

func (h *fakeHistory) Revision() int64                      { return h.revision }
func (h *fakeHistory) Compacted() int64                     { return h.compacted }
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
	free := func(n int64) diskReport { return diskReport{responds: true, free: n} }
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
		disks.record(2, c.second)
		disks.record(3, c.third)
		disks.record(4, free(1000))
		room, voters := disks.quorumRoom(1, diskUsage{free: 1000, ballast: 100}, []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4, Learner: true}})
		if room != c.want || voters != 3 {
			t.Errorf("%s: room %d of %d voters, want %d of 3", name, room, voters, c.want)
		}
	}
}

// The keys of putSmallKeys are in smallKeyParts parts.
const smallKeyParts, keysPerPart = 50, 100

func partPrefix(part int) string { return fmt.Sprintf("/old/%02d/", part) }

func (m *testMember) putSmallKeys(lease clientv3.LeaseID) {
	m.t.Helper()
	for part := range smallKeyParts {
		var ops []clientv3.Op
		for i := range keysPerPart {
			ops = append(ops, clientv3.OpPut(partPrefix(part)+randomValue(fmt.Sprint(part, i), 200), "v", clientv3.WithLease(lease)))
		}
		testprocess.Eventually(m.t, "put", func() error {
			_, err := m.client.Txn(testContext(m.t)).Then(ops...).Commit()
			return err
		})
	}
}

func TestDeleteQuota_RefusesWhatTheDisksCannotHold(t *testing.T) {
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	m, ctx := members[0], testContext(t)
	granted, err := m.client.Grant(ctx, 3600)
	if err != nil {
		t.Fatal(err)
	}
	m.putSmallKeys(granted.ID)
	if limit, _ := m.d.quota.deletes.Limit(); limit != 0 {
		t.Errorf("deletes are measured on empty disks, up to %d bytes", limit)
	}
	for _, i := range []int{1, 2} { // the member that takes the deletes has space
		u, err := members[i].d.disk.measure()
		if err != nil {
			t.Fatal(err)
		}
		disks[i].size.Add(fakeReserve*7/8 - u.free)
	}
	testprocess.Eventually(t, "deletes are limited", func() error {
		if limit, short := m.d.quota.deletes.Limit(); limit == 0 || !short {
			return fmt.Errorf("limit %d, short %v", limit, short)
		}
		return nil
	})

	all := clientv3.OpDelete("/old/", clientv3.WithPrefix())
	for name, op := range map[string]clientv3.Op{
		"delete":     all,
		"nested txn": clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpTxn(nil, []clientv3.Op{all}, nil)}, nil),
		"failure":    clientv3.OpTxn([]clientv3.Cmp{clientv3.Compare(clientv3.Version("none"), "=", 1)}, nil, []clientv3.Op{all}),
	} {
		if _, err := m.client.Do(ctx, op); !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatalf("%s: %v, want %v", name, err, rpctypes.ErrNoSpace)
		}
	}
	if _, err := m.client.Revoke(ctx, granted.ID); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Fatalf("revoke: %v, want %v", err, rpctypes.ErrNoSpace)
	}
	l, _ := m.d.machine.Leases().Lookup(int64(granted.ID))
	if err := m.d.proposeExpiry(ctx, m.d.node.Status().Term, []lease.Ref{l.Ref()}); err == nil {
		t.Fatal("the expiry was not postponed")
	}

	never := clientv3.Compare(clientv3.Version("none"), "=", 1)
	for range 10 * smallKeyParts { // together far more than the limit
		if _, err := m.client.Txn(testContext(t)).If(never).Then(clientv3.OpDelete(partPrefix(0), clientv3.WithPrefix())).Commit(); err != nil {
			t.Fatalf("deletes that did not run are counted: %v", err)
		}
	}

	if compactions := m.deleteInParts(); compactions == 0 {
		t.Error("all parts were accepted without a compaction")
	}
	if _, err := m.client.Revoke(testContext(t), granted.ID); err != nil {
		t.Errorf("revoke the empty lease: %v", err)
	}
}

// deleteInParts deletes the keys of putSmallKeys, and compacts after each refusal.
func (m *testMember) deleteInParts() (compactions int) {
	m.t.Helper()
	for part := range smallKeyParts {
		testprocess.Eventually(m.t, "a part is deleted", func() error {
			ctx := testContext(m.t)
			_, refusal := m.client.Delete(ctx, partPrefix(part), clientv3.WithPrefix())
			if !errors.Is(refusal, rpctypes.ErrNoSpace) {
				return refusal
			}
			compactions++
			_, err := m.client.Compact(ctx, m.d.store.Revision(), clientv3.WithCompactPhysical())
			return errors.Join(refusal, err)
		})
	}
	return compactions
}
