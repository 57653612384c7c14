// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/cleatd/cleat/kv"
)

// tightStoreDisk lets Pebble compactions begin, and then has no space for them, until it is freed.
type tightStoreDisk struct {
	vfs.FS
	measurements atomic.Int64
	freed        atomic.Bool
}

func (d *tightStoreDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	switch {
	case d.freed.Load():
		return vfs.DiskUsage{AvailBytes: 1 << 40}, nil
	case d.measurements.Add(1)%3 == 0:
		return vfs.DiskUsage{AvailBytes: 1 << 10}, nil
	}
	return vfs.DiskUsage{}, nil
}

func TestGuard_RefusesGrowthWhileAPebbleCompactionDoesNotFit(t *testing.T) {
	disk, o := &tightStoreDisk{FS: vfs.Default}, testOptions(t, shortDir(t))
	o.Config.ReserveBytes, o.faults.state = fakeReserve, disk
	o.faults.diskSpace = func(string) (int64, int64, error) { return 1 << 40, 1 << 40, nil }
	o.faults.kv = func(o *kv.Options) { o.MemtableBytes = 256 << 10 }
	m := startMember(t, o)
	for n, ctx := 0, testContext(t); !m.member().storage.store.LacksSpace(); n++ {
		_, err := m.client.Put(ctx, fmt.Sprint(n%10), randomValue(fmt.Sprint(n), 64<<10))
		if err != nil && !errors.Is(err, rpctypes.ErrNoSpace) {
			t.Fatal(err)
		}
	}
	m.await("writes are refused", rpctypes.ErrNoSpace)
	if guard := m.member().services.guard; guard.Status().Ok || len(guard.Alarms()) != 1 {
		t.Errorf("the status is %v, with the alarms %v", guard.Status(), guard.Alarms())
	}
	if listed, err := m.client.AlarmList(testContext(t)); err != nil || len(listed.Alarms) != 1 {
		t.Errorf("etcd's API lists the alarms %v, %v", listed, err)
	}
	if _, err := m.client.Delete(testContext(t), "0"); err != nil {
		t.Errorf("delete: %v", err)
	}
	disk.freed.Store(true)
	m.await("writes resume", nil)
}
