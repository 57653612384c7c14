// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
)

// Quota limits the size of the store, like etcd's quota-backend-bytes. Asking
// the store for its size is too slow for every write, so the quota also counts
// the writes that it has admitted since the last refresh.
type Quota struct {
	limit atomic.Int64 // zero or less: none
	size  func() int64
	log   *slog.Logger

	// used is the size at the last refresh, and the writes since. Each refresh replaces the counter.
	used     atomic.Pointer[atomic.Int64]
	exceeded bool // used only by refresh, to log changes
}

// NewQuota returns a quota of limit bytes, or none if that is not positive, for a store
// that reports its size.
func NewQuota(limit int64, size func() int64, log *slog.Logger) *Quota {
	q := &Quota{size: size, log: log}
	q.SetLimit(limit)
	q.refresh()
	return q
}

// SetLimit changes the setting quota-backend-bytes.
func (q *Quota) SetLimit(limit int64) {
	if limit > 0 {
		q.setUsed(q.size())
	}
	q.limit.Store(limit)
}

func (q *Quota) setUsed(size int64) {
	used := new(atomic.Int64)
	used.Store(size)
	q.used.Store(used)
}

// admit reports whether a write of so many bytes fits, and counts it. The caller
// calls release, unless it is nil, if the write is refused later. After the next
// refresh that has no effect, because the store's size does not include the
// write.
func (q *Quota) admit(bytes int) (release func(), ok bool) {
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
func (q *Quota) refresh() (exceeded, spare bool) {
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
		q.log.Error("storage quota exceeded: delete keys and compact, or raise quota-backend-bytes",
			"size", size, "quota", limit)
		q.exceeded = true
	case spare && q.exceeded:
		q.log.Info("storage quota no longer exceeded", "size", size, "quota", limit)
		q.exceeded = false
	}
	return exceeded, spare
}

func (q *Quota) hasSpare(size int64) bool {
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
// stopped on it could never disarm it; see cluster.go.

// AdmitWrite reports whether this member accepts a write of so many bytes, and
// returns Quota.admit's release. The first write that exceeds the quota raises
// the alarm, and others do not wait for that. If the store has spare space, the
// write itself was too large, which is no reason to stop smaller writes on all
// members.
func (g *Guard) AdmitWrite(ctx context.Context, bytes int) (release func(), ok bool) {
	if !g.HasSpace() || len(g.disks.blocking()) > 0 {
		return nil, false
	}
	if release, ok := g.quota.admit(bytes); ok {
		return release, true
	}
	if !g.raisingAlarm.CompareAndSwap(false, true) {
		return nil, false
	}
	defer g.raisingAlarm.Store(false)
	if raised, _ := g.OwnNoSpaceAlarm(); !raised && !g.quota.hasSpare(g.quota.size()) {
		g.setNoSpaceAlarm(ctx, true)
	}
	return nil, false
}

// WatchQuota raises the alarm also when writes through other members have
// exceeded the quota, and disarms it. It also refreshes the quota of deletes.
func (g *Guard) WatchQuota(ctx context.Context) error {
	return repeatDiskCheck(ctx, g.Node.LogWritten, func() error {
		g.refreshDeleteQuota()
		exceeded, spare := g.quota.refresh()
		raised, transient := g.OwnNoSpaceAlarm()
		switch {
		case exceeded && !raised:
			g.setNoSpaceAlarm(ctx, true)
		case spare && transient:
			g.setNoSpaceAlarm(ctx, false)
		}
		return nil
	})
}

// OwnNoSpaceAlarm returns whether the alarm is raised for this member, and
// whether the member may disarm it.
func (g *Guard) OwnNoSpaceAlarm() (raised, transient bool) {
	for _, a := range g.Machine.Alarms() {
		if a.Type == pb.AlarmType_NOSPACE && a.Member == g.Self {
			return true, a.Transient
		}
	}
	return false, false
}

// setNoSpaceAlarm raises or disarms the alarm. It fails without a leader, when
// no write succeeds anyway, and is repeated at the next check.
func (g *Guard) setNoSpaceAlarm(ctx context.Context, on bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	alarm := state.Alarm{Type: pb.AlarmType_NOSPACE, Member: g.Self, Transient: true}
	if _, err := cluster.Committed(g.Node.Propose(ctx, state.AlarmCommand(cluster.Root, alarm, on))); err != nil {
		g.log.Debug("cannot change the NOSPACE alarm; retrying", "on", on, "cause", err)
		return
	}
	if on {
		g.log.Warn("NOSPACE alarm raised: all members refuse writes until this member is below its quota")
		return
	}
	g.log.Info("NOSPACE alarm disarmed: this member is below its quota again")
}
