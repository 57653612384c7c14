// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/internal/filesystem"
)

// checkBelowReserve checks which requests a member refuses below the reserve. It
// needs the data of writeData.
func (m *testMember) checkBelowReserve(lease clientv3.LeaseID) {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), testTimeout)
	defer cancel()
	for name, write := range map[string]func() error{
		"put":   func() error { return m.put("more", 10) },
		"grant": func() error { _, err := m.client.Grant(ctx, 60); return err },
		"txn that may put": func() error {
			_, err := m.client.Txn(ctx).If(clientv3.Compare(clientv3.Version("0"), "=", 0)).Then(clientv3.OpPut("0", "x")).Commit()
			return err
		},
	} {
		if err := write(); !errors.Is(err, rpctypes.ErrNoSpace) {
			m.t.Errorf("%s: %v, want %v", name, err, rpctypes.ErrNoSpace)
		}
	}
	m.checkKeys(10, 10)
	deleted, err := m.client.Delete(ctx, "0")
	if err != nil || deleted.Deleted != 1 {
		m.t.Errorf("delete: %v, %v", deleted, err)
	}
	txn, err := m.client.Txn(ctx).Then(clientv3.OpDelete("1"), clientv3.OpGet("2")).Commit()
	if err != nil || !txn.Succeeded {
		m.t.Errorf("transaction that deletes: %v, %v", txn, err)
	}
	if _, err := m.client.Revoke(ctx, lease); err != nil {
		m.t.Errorf("revoke: %v", err)
	}
	if r, err := m.client.Get(ctx, "leased"); err != nil || len(r.Kvs) != 0 {
		m.t.Errorf("the key of a revoked lease: %v, %v", r, err)
	}
	if _, err := m.client.Compact(ctx, deleted.Header.Revision, clientv3.WithCompactPhysical()); err != nil {
		m.t.Errorf("compact: %v", err)
	}
}

// writeData writes the keys "0" to "9", and "leased" with a lease.
func (m *testMember) writeData() clientv3.LeaseID {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), testTimeout)
	defer cancel()
	for i := range 10 {
		if err := m.put(fmt.Sprint(i), 10); err != nil {
			m.t.Fatal(err)
		}
	}
	lease, err := m.client.Grant(ctx, 600)
	if err == nil {
		_, err = m.client.Put(ctx, "leased", "", clientv3.WithLease(lease.ID))
	}
	if err != nil {
		m.t.Fatal(err)
	}
	return lease.ID
}

func TestDiskReserve_RefusesOnlyWrites(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	lease := m.writeData()
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	o.Config.ReserveBytes = 1 << 62
	m = startMember(t, o)
	m.checkBelowReserve(lease)
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	o.Config.ReserveBytes = 0
	startMember(t, o).checkWorks()
}

// A new member must create its CA even below the reserve, or no client could
// connect to free space.
func TestDiskReserve_FirstStartBelowIt(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ReserveBytes = 1 << 62
	m := startMember(t, o)
	if err := m.put("x", 1); !errors.Is(err, rpctypes.ErrNoSpace) {
		t.Errorf("put: %v, want %v", err, rpctypes.ErrNoSpace)
	}
	if err := m.shutdown(); err != nil {
		t.Error(err)
	}
}

// deleteAll deletes the keys 0 to n-1 in small batches, because a deletion reads
// the values and must end before the request's timeout. It returns the last
// revision.
func (m *testMember) deleteAll(ctx context.Context, n int) (revision int64) {
	m.t.Helper()
	const few = 16
	for i := 0; i < n; {
		ops := make([]clientv3.Op, min(few, n-i))
		for j := range ops {
			ops[j] = clientv3.OpDelete(fmt.Sprint(i + j))
		}
		r, err := m.client.Txn(ctx).Then(ops...).Commit()
		switch {
		case errors.Is(err, rpctypes.ErrTimeout): // on a busy machine; it may have been applied
			continue
		case err != nil:
			m.t.Fatal(err)
		}
		revision = r.Header.Revision
		i += len(ops)
	}
	return revision
}

// await repeats a small write until it fails with want.
func (m *testMember) await(what string, want error) {
	m.t.Helper()
	late := time.After(testTimeout)
	for {
		err := m.put("small", 10)
		if errors.Is(err, want) {
			return
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-late:
			m.t.Fatalf("%s: %v, want %v", what, err, want)
		}
	}
}

// occupy writes a file of this size.
func occupy(t *testing.T, path string, size int64) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(syscall.Fallocate(int(f.Fd()), 0, 0, size), f.Close()); err != nil {
		t.Fatal(err)
	}
}

func usedDisk(t *testing.T, o Options) int64 {
	t.Helper()
	free, total, err := filesystem.Space(o.Config.DataDir)
	if err != nil {
		t.Fatal(err)
	}
	return total - free
}
