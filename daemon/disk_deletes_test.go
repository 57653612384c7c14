// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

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
	unraced.Skip(t, "filling the disks takes ten times as long")
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	m, ctx := members[0], testContext(t)
	granted, err := m.client.Grant(ctx, 3600)
	if err != nil {
		t.Fatal(err)
	}
	m.putSmallKeys(granted.ID)
	if limit, _ := m.member().services.guard.Deletes().Limit(); limit != 0 {
		t.Errorf("deletes are measured on empty disks, up to %d bytes", limit)
	}
	for _, i := range []int{1, 2} { // the member that takes the deletes has space
		free, _, err := members[i].d.process.Reserve.Free()
		if err != nil {
			t.Fatal(err)
		}
		disks[i].size.Add(fakeReserve*7/8 - free)
	}
	testprocess.Eventually(t, "deletes are limited", func() error {
		if limit, short := m.member().services.guard.Deletes().Limit(); limit == 0 || !short {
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
	l, _ := m.member().storage.machine.Leases().Lookup(int64(granted.ID))
	if err := m.member().services.keeper.proposeExpiry(ctx, m.member().consensus.node.Status().Term, []lease.Ref{l.Ref()}); err == nil {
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

// With a little more than half a ballast free, the disk is not full, but the share is tiny.
func TestDeleteQuota_TinyShareReleasesBallast(t *testing.T) {
	var free atomic.Int64 // includes the ballast
	free.Store(1 << 40)
	o := testOptions(t, shortDir(t))
	o.Config.ReserveBytes = fakeReserve
	o.faults.diskSpace = func(dir string) (int64, int64, error) {
		if ballast, err := os.Stat(filepath.Join(dir, datadir.BallastFile)); err == nil {
			return free.Load() - ballast.Size(), 1 << 40, nil
		}
		return free.Load(), 1 << 40, nil
	}
	m := startMember(t, o)
	m.putSmallKeys(clientv3.NoLease)
	free.Store(fakeReserve*3/4 + 64<<10)
	testprocess.Eventually(t, "deletes are limited", func() error {
		if limit, short := m.member().services.guard.Deletes().Limit(); !short {
			return fmt.Errorf("limit %d", limit)
		}
		return nil
	})
	testprocess.Eventually(t, "a part is deleted", func() error {
		_, err := m.client.Delete(testContext(t), partPrefix(0), clientv3.WithPrefix())
		return err
	})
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
			_, err := m.client.Compact(ctx, m.member().storage.store.Revision(), clientv3.WithCompactPhysical())
			return errors.Join(refusal, err)
		})
	}
	return compactions
}
