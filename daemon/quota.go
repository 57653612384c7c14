// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/state"
)

// quota limits the size of the store, like etcd's quota-backend-bytes. Asking
// the store for its size is too slow for every write, so the quota also counts
// the writes that it has admitted since the last refresh.
type quota struct {
	limit atomic.Int64 // zero or less: none
	size  func() int64
	log   *slog.Logger

	used     atomic.Pointer[atomic.Int64] // size at the last refresh, and the writes since; each refresh replaces the counter
	exceeded bool                         // used only by refresh, to log changes

	deletes deleteQuota
}

func newQuota(limit int64, size func() int64, log *slog.Logger) *quota {
	q := &quota{size: size, log: log}
	q.setLimit(limit)
	q.refresh()
	return q
}

func (q *quota) setLimit(limit int64) {
	if limit > 0 {
		q.setUsed(q.size())
	}
	q.limit.Store(limit)
}

func (q *quota) setUsed(size int64) {
	used := new(atomic.Int64)
	used.Store(size)
	q.used.Store(used)
}

// admit reports whether a write of so many bytes fits, and counts it. The caller
// calls release, unless it is nil, if the write is refused later. After the next
// refresh that has no effect, because the store's size does not include the
// write.
func (q *quota) admit(bytes int) (release func(), ok bool) {
	limit := q.limit.Load()
	if limit <= 0 {
		return nil, true
	}
	used := q.used.Load()
	release = func() { used.Add(-int64(bytes)) }
	if used.Add(int64(bytes)) < limit {
		return release, true
	}
	release()
	return nil, false
}

// refresh asks the store for its size. It returns whether the quota is exceeded,
// and whether there is enough spare space to disarm the alarm.
func (q *quota) refresh() (exceeded, spare bool) {
	limit := q.limit.Load()
	if limit <= 0 {
		q.exceeded = false
		return false, true
	}
	size := q.size()
	q.setUsed(size)
	exceeded, spare = size >= limit, q.hasSpare(size)
	switch {
	case exceeded && !q.exceeded:
		q.log.Error("storage quota exceeded: delete keys and compact, or raise quota-backend-bytes", "size", size, "quota", limit)
		q.exceeded = true
	case spare && q.exceeded:
		q.log.Info("storage quota no longer exceeded", "size", size, "quota", limit)
		q.exceeded = false
	}
	return exceeded, spare
}

// hasSpare reports whether a store of this size leaves enough of the quota free
// to disarm the alarm.
func (q *quota) hasSpare(size int64) bool {
	limit := q.limit.Load()
	return limit <= 0 || size <= limit-limit/spareFraction
}

// spareFraction is the hysteresis of the quota and of the disk reserve: writes
// resume only when 1/spareFraction more than necessary is free. Otherwise they
// would start and stop with every write.
const spareFraction = 20

// As in etcd, a member that exceeds its quota raises the NOSPACE alarm, and all
// members refuse writes. It disarms the alarm itself, unless an administrator
// has raised it. A full disk raises no replicated alarm, because a member that
// stopped on it could never disarm it; see disk_cluster.go.

// admitWrite reports whether this member accepts a write of so many bytes, and
// returns quota.admit's release. The first write that exceeds the quota raises
// the alarm, and others do not wait for that. If the store has spare space, the
// write itself was too large, which is no reason to stop smaller writes on all
// members.
func (d *Daemon) admitWrite(ctx context.Context, bytes int) (release func(), ok bool) {
	if !d.disk.Enough() || len(d.disks.blocking()) > 0 {
		return nil, false
	}
	if release, ok := d.quota.admit(bytes); ok {
		return release, true
	}
	if !d.raisingAlarm.CompareAndSwap(false, true) {
		return nil, false
	}
	defer d.raisingAlarm.Store(false)
	if raised, _ := d.ownNoSpaceAlarm(); !raised && !d.quota.hasSpare(d.quota.size()) {
		d.setNoSpaceAlarm(ctx, true)
	}
	return nil, false
}

// watchQuota raises the alarm also when writes through other members have
// exceeded the quota, and disarms it. It also refreshes the quota of deletes.
func (d *Daemon) watchQuota(ctx context.Context) error {
	return repeatDiskCheck(ctx, d.node.LogWritten, func() error {
		d.refreshDeleteQuota()
		exceeded, spare := d.quota.refresh()
		raised, transient := d.ownNoSpaceAlarm()
		switch {
		case exceeded && !raised:
			d.setNoSpaceAlarm(ctx, true)
		case spare && transient:
			d.setNoSpaceAlarm(ctx, false)
		}
		return nil
	})
}

// ownNoSpaceAlarm returns whether the alarm is raised for this member, and
// whether the member may disarm it.
func (d *Daemon) ownNoSpaceAlarm() (raised, transient bool) {
	for _, a := range d.machine.Alarms() {
		if a.Type == pb.AlarmType_NOSPACE && a.Member == d.dir.MemberID() {
			return true, a.Transient
		}
	}
	return false, false
}

// setNoSpaceAlarm raises or disarms the alarm. It fails without a leader, when
// no write succeeds anyway, and is repeated at the next check.
func (d *Daemon) setNoSpaceAlarm(ctx context.Context, on bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	alarm := state.Alarm{Type: pb.AlarmType_NOSPACE, Member: d.dir.MemberID(), Transient: true}
	if _, err := cluster.Committed(d.node.Propose(ctx, state.AlarmCommand(cluster.Root, alarm, on))); err != nil {
		d.log.Debug("cannot change the NOSPACE alarm; retrying", "on", on, "cause", err)
		return
	}
	if on {
		d.log.Warn("NOSPACE alarm raised: all members refuse writes until this member is below its quota")
		return
	}
	d.log.Info("NOSPACE alarm disarmed: this member is below its quota again")
}
