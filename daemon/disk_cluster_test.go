// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
	"github.com/cleatd/cleat/test/support/unraced"
)

const (
	fakeDiskBytes = 40 << 20
	fakeReserve   = 16 << 20
	fakeValue     = 256 << 10
)

// fakeDisk reports a size less the files of a data directory, so that tests need no mount.
type fakeDisk struct{ size atomic.Int64 }

func (d *fakeDisk) space(dir string) (free, total int64, err error) {
	total = d.size.Load()
	free = total
	_ = filepath.WalkDir(dir, func(_ string, e fs.DirEntry, err error) error { // files come and go
		if err != nil {
			return nil
		}
		if info, err := e.Info(); err == nil {
			free -= info.Size()
		}
		return nil
	})
	return max(free, 0), total, nil
}

// startOnFakeDisks starts three members with disks of these sizes.
func startOnFakeDisks(t *testing.T, log string, sizes ...int64) ([]*testMember, []*fakeDisk) {
	t.Helper()
	var disks []*fakeDisk
	members := startThreeWith(t, func(o *Options) {
		disk := new(fakeDisk)
		disk.size.Store(sizes[len(disks)])
		disks = append(disks, disk)
		o.keepLeader()
		o.Config.ReserveBytes, o.Config.RaftLog, o.faults.diskSpace = fakeReserve, log, disk.space
		o.faults.raft = func(c *raft.Config) { c.SnapshotBytes, c.SegmentBytes = 2<<20, 1<<20 }
	})
	return members, disks
}

func (m *testMember) deleteAndCompact(n int) {
	m.t.Helper()
	ctx := testContext(m.t)
	if _, err := m.client.Compact(ctx, m.deleteAll(ctx, n), clientv3.WithCompactPhysical()); err != nil {
		m.t.Fatal(err)
	}
}

func (m *testMember) awaitDiskSpace(free int64) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the disk has space", func() error {
		if now, _, err := m.d.process.Reserve.Free(); err != nil || now < free {
			return fmt.Errorf("%d bytes are free, %v; want %d", now, err, free)
		}
		return nil
	})
}

func TestClusterDisks_ShortMajorityStopsGrowthEverywhere(t *testing.T) {
	for _, log := range []string{"wal", "boltdb"} {
		t.Run(log, func(t *testing.T) {
			members, disks := startOnFakeDisks(t, log, 1<<40, 1<<40, 1<<40)
			m := members[0]
			lease := m.writeData()
			disks[1].size.Store(fakeReserve)
			disks[2].size.Store(fakeReserve)
			testprocess.Eventually(t, "both members have an alarm", func() error {
				if r, err := m.client.AlarmList(testContext(t)); err != nil || len(r.Alarms) != 2 || len(m.member().services.guard.Alarms()) != 2 {
					return fmt.Errorf("alarms: %v, %v", r, err)
				}
				return nil
			})
			m.checkBelowReserve(lease)
			disks[1].size.Store(1 << 40)
			m.await("a majority has space", nil)
			if err := members[1].shutdown(); err != nil {
				t.Fatal(err)
			}
			m.await("a member that is down does not count", rpctypes.ErrNoSpace)
		})
	}
}

// The default trailing log is larger than these disks.
func TestClusterDisks_DeletingFreesSmallDisks(t *testing.T) {
	unraced.Skip(t, "filling the disks takes ten times as long")
	members, _ := startOnFakeDisks(t, "wal", fakeDiskBytes, fakeDiskBytes, fakeDiskBytes)
	for range 3 {
		n := members[1].fillDisk(fakeValue)
		leader, _ := awaitLeaderOf(members) // a follower may lag, and have no space for a checkpoint
		leader.deleteAndCompact(n + 1)
		for _, m := range members {
			m.awaitDiskSpace(fakeReserve + (fakeDiskBytes-fakeReserve)/3)
		}
		for _, m := range members {
			m.await("writes resume", nil)
		}
	}
}

func TestClusterDisks_ShortMemberTrimsItsLog(t *testing.T) {
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	const n = 80
	for i := range n {
		testprocess.Eventually(t, "put", func() error { return members[0].put(fmt.Sprint(i), fakeValue) })
	}
	members[0].deleteAndCompact(n)
	for i, m := range members {
		disks[i].size.Store(fakeReserve + n*fakeValue/2)
		m.awaitDiskSpace(fakeReserve)
	}
	members[0].await("writes resume", nil)
}

// By default, Pebble tolerates more garbage than this in its blob files.
func TestClusterDisks_DeletingATenthFreesSpace(t *testing.T) {
	o, disk := testOptions(t, shortDir(t)), new(fakeDisk)
	disk.size.Store(1 << 40)
	o.Config.ReserveBytes, o.faults.diskSpace = fakeReserve, disk.space
	o.useSmallTables()
	m := startMember(t, o)
	const n = 100
	key := func(i int) string { return fmt.Sprint(i%10*10 + i/10) } // every file gets some of the first ten
	for i := range n {
		testprocess.Eventually(t, "put", func() error { return m.put(key(i), fakeValue) })
	}
	free, _, err := m.d.process.Reserve.Free()
	if err != nil {
		t.Fatal(err)
	}
	disk.size.Add(fakeReserve*3/4 - free)
	m.await("the disk is short", rpctypes.ErrNoSpace)
	m.deleteAndCompact(n / 10)
	testprocess.Eventually(t, "the store shrinks", func() error {
		if size, _ := m.member().storage.store.Size(); size > n*fakeValue*95/100 {
			return fmt.Errorf("it has %d bytes", size)
		}
		return nil
	})
}

// The founder has the small disk, and leads at first.
func TestClusterDisks_FullMinorityFallsBehindAndReturns(t *testing.T) {
	unraced.Skip(t, "filling the disks takes ten times as long")
	members, _ := startOnFakeDisks(t, "wal", fakeDiskBytes, 1<<40, 1<<40)
	small, other := members[0], members[1]
	n := 0
	put := func() error { return other.put(fmt.Sprint(n), fakeValue) }
	for ; small.d.process.Reserve.Enough(); n++ {
		testprocess.Eventually(t, "put", put)
	}
	testprocess.Eventually(t, "another member leads", func() error {
		if s := small.member().consensus.node.Status(); small.d.process.Reserve.Enough() {
			n++
			return errors.Join(put(), errors.New("the trimmed log has freed space"))
		} else if s.Leader == s.Member {
			return errors.New("the short member leads")
		}
		return nil
	})
	for ; n < fakeDiskBytes/fakeValue*5/4; n++ {
		testprocess.Eventually(t, "put", put)
	}
	if _, inUse := small.member().storage.store.Size(); inUse >= fakeDiskBytes {
		t.Fatalf("the member stores %d bytes on a disk of %d", inUse, fakeDiskBytes)
	}
	other.deleteAndCompact(n)
	testprocess.Eventually(t, "the member catches up", func() error { return small.put("back", 10) })
}

// Without a reserve, the third member is never below it.
func TestClusterDisks_StalledMemberDoesNotCount(t *testing.T) {
	members, disks := startOnFakeDisks(t, "wal", 1<<40, 1<<40, 1<<40)
	m, stalled := members[0], members[2]
	stalled.d.process.Reserve.Set(0)
	disks[2].size.Store(0)
	testprocess.Eventually(t, "the member stalls", func() error {
		if s := stalled.member().services.guard.Status(); !s.GetStalled() || !s.GetOk() {
			return errors.Join(m.put("large", 2*fakeValue), fmt.Errorf("its status is %v", s))
		}
		return nil
	})
	disks[1].size.Store(fakeReserve)
	m.await("one member is short, another stalled", rpctypes.ErrNoSpace)
	disks[2].size.Store(1 << 40)
	testprocess.Eventually(t, "the member catches up", func() error { return stalled.put("back", 10) })
}
