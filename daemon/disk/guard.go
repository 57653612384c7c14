// SPDX-License-Identifier: Apache-2.0

// Package disk keeps full disks from stopping a cluster.
//
// A committed entry must always fit, so the member refuses a request before it is proposed.
// A [Reserve] watches the local disk and outlives restarts of the member. A [Guard] adds
// the disks of the other members, the storage quota and a quota for deletes.
//
// Package api asks the Guard before each write, and packages raft and kv learn from it how
// much space they may use.
package disk

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/cluster"
)

// Guard decides which writes and deletes a running member accepts. Its methods are safe
// for concurrent use. WatchDisks and WatchQuota must run while the member takes part in
// its cluster.
type Guard struct {
	cluster.View
	reserve *Reserve
	disks   *clusterDisks
	quota   *Quota
	poll    time.Duration // the least time between two polls of the other members
	log     *slog.Logger

	deletes       deleteQuota
	followRefusal atomic.Pointer[followRefusal] // the last one
	raisingAlarm  atomic.Bool                   // a refused write is raising the NOSPACE alarm
}

// NewGuard returns the guard of a member whose raft log is open.
func NewGuard(v cluster.View, reserve *Reserve, quota *Quota, poll time.Duration, log *slog.Logger) *Guard {
	return &Guard{View: v, reserve: reserve, disks: newClusterDisks(), quota: quota, poll: poll, log: log}
}

// HasSpace reports whether this member's disk permits growth.
//
// Being above the reserve is not enough while a Pebble compaction does not fit. Further writes
// would pile up in L0, which Pebble compacts as a whole. Once that exceeds the reserve, no
// compaction fits any more, and deletes only add to it.
func (g *Guard) HasSpace() bool { return g.reserve.Enough() && !g.Store.LacksSpace() }

// Blocking returns the short voters that make all members refuse growth, or nil.
func (g *Guard) Blocking() []uint64 { return g.disks.blocking() }

// Deletes returns the quota that requests must reserve before they delete keys.
func (g *Guard) Deletes() api.DeleteQuota { return &g.deletes }

// Status describes this member's disk.
func (g *Guard) Status() *admin.Space {
	usage, err := g.reserve.measure()
	if err != nil {
		g.log.Warn("cannot read free disk space", "cause", err)
		return &admin.Space{}
	}
	return usage.status(g.HasSpace(), g.Node.LacksSpace())
}

// Alarms returns the raised alarms. Like etcd's API, it adds NOSPACE for each
// member whose full disk makes this one refuse writes.
func (g *Guard) Alarms() []*admin.Alarm {
	var raised []*admin.Alarm
	for _, a := range g.Machine.Alarms() {
		raised = append(raised, &admin.Alarm{Type: a.Type.String(), Member: a.Member})
	}
	short := g.disks.blocking()
	if !g.HasSpace() {
		short = append([]uint64{g.Self}, short...)
	}
	for _, id := range short {
		full := &admin.Alarm{Type: pb.AlarmType_NOSPACE.String(), Member: id}
		if !slices.ContainsFunc(raised, func(a *admin.Alarm) bool { return a.Type == full.Type && a.Member == id }) {
			raised = append(raised, full)
		}
	}
	return raised
}
