// SPDX-License-Identifier: Apache-2.0

package disk

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
)

// How a cluster keeps its quorum when disks fill.
//
// Each member polls the status of the voters, and decides for itself. Nothing is
// replicated, so a decision needs neither a leader nor space, and no alarm outlives a
// member that is down. A member is short while it is below its reserve. While a Pebble
// compaction does not fit, it refuses growth too, and the others count it as short.
//
//   - A short member refuses growth, trims its log, and rewrites blob files eagerly.
//   - All members refuse growth if a voter is short, and the voters that can commit now
//     (admin.LagReport) and are not short are no majority. A majority then still has space
//     for deletes.
//   - Otherwise writes go on. A short leader transfers its leadership, and a member that
//     has used up its reserve refuses entries while the others can commit without it.
//   - Any member refuses entries and checkpoints that do not fit. It is then stalled, and
//     counts as short and exhausted even above its reserve, because it cannot commit.
//   - If deletes have made the data small enough for such a member, the leader trims its
//     log. The member then gets a checkpoint instead of the entries that it has no space for.

const (
	// trimInterval is the least time between two trims of the log, and the time in which
	// followers catch up before the first.
	trimInterval = 2 * time.Second
	// shortTrailingBytes is how much log a short member keeps: enough for the deletes
	// that another member misses while it restarts.
	shortTrailingBytes = 1 << 20
	// handOverInterval limits one leadership transfer, and is the time until the next.
	handOverInterval = 5 * time.Second
	// lagReportLife is how long a leader's lag report stands without a newer one.
	lagReportLife = 30 * time.Second
)

// diskReport is what a member has last reported about its disk.
type diskReport struct {
	short      bool
	exhausted  bool
	backlogged bool // it is stalled above its reserve
	free, data int64
	reserve    int64
	applied    uint64
	status     *admin.StatusResponse // nil: it did not respond to the last request
}

func newDiskReport(status *admin.StatusResponse) diskReport {
	s := status.GetSpace()
	free, reserve := int64(s.GetFree()), int64(s.GetReserve())
	return diskReport{
		short:      s.GetStalled() || !s.GetOk() && reserve > 0, // a member that cannot measure reports zeros
		exhausted:  s.GetStalled() || !s.GetOk() && free < min(reserve/4*3, 4*maxBallast),
		backlogged: s.GetStalled() && s.GetOk(),
		free:       free,
		reserve:    reserve,
		data:       status.GetDatabase().GetSize(),
		applied:    status.GetRaft().GetApplied(),
		status:     status,
	}
}

// clusterDisks holds the reports of all members, this one included.
type clusterDisks struct {
	blockers atomic.Pointer[[]uint64] // written only by update

	mu       sync.Mutex // protects what follows
	reports  map[uint64]diskReport
	polling  map[uint64]bool // a request is in flight
	leader   *admin.Raft     // the newest status with a lag report; nil: none
	leaderAt time.Time
}

func newClusterDisks() *clusterDisks {
	return &clusterDisks{reports: map[uint64]diskReport{}, polling: map[uint64]bool{}}
}

// blocking returns the short voters that make all members refuse growth, or nil.
func (c *clusterDisks) blocking() []uint64 {
	if ids := c.blockers.Load(); ids != nil {
		return *ids
	}
	return nil
}

// beginPoll reports whether no request to the member is in flight. record completes the poll.
func (c *clusterDisks) beginPoll(id uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	idle := !c.polling[id]
	c.polling[id] = true
	return idle
}

// record stores a report. A member that does not respond stays short if it was: it may
// be slow or have stopped for that reason.
func (c *clusterDisks) record(id uint64, r diskReport) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r.status == nil {
		r = c.reports[id]
		r.status = nil
	}
	if s := r.status.GetRaft(); s.GetLagReport() != nil && s.GetTerm() >= c.lagLocked().GetTerm() {
		c.leader, c.leaderAt = s, time.Now()
	}
	c.reports[id] = r
	delete(c.polling, id)
}

// lagLocked returns the last lag report. It outlasts a failed poll and an election.
func (c *clusterDisks) lagLocked() *admin.Raft {
	if time.Since(c.leaderAt) > lagReportLife {
		return nil
	}
	return c.leader
}

func (c *clusterDisks) canCommitLocked(id uint64) bool {
	return c.reports[id].status.CanCommit(c.lagLocked().GetLagReport())
}

type diskVerdict struct {
	blocking    []uint64 // see clusterDisks.blocking
	dispensable bool     // it is exhausted, and a majority that is not can commit now
	successor   uint64   // the voter with most space that can commit now, if it is short and writes go on
}

func (c *clusterDisks) judge(self uint64, members []raft.Member) (v diskVerdict) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var short []uint64
	var voters, roomy, able int
	var roomiest uint64
	for _, m := range members {
		if m.Learner {
			continue
		}
		voters++
		r, commits := c.reports[m.ID], c.canCommitLocked(m.ID)
		if commits && !r.exhausted {
			able++
		}
		switch {
		case r.short:
			short = append(short, m.ID)
		case commits:
			roomy++
			if roomiest == 0 || r.free > c.reports[roomiest].free {
				roomiest = m.ID
			}
		}
	}
	v.dispensable = c.reports[self].exhausted && able > voters/2
	switch {
	case roomy <= voters/2:
		v.blocking = short
	case c.reports[self].short:
		v.successor = roomiest
	}
	return v
}

// update publishes the short voters that block growth.
func (c *clusterDisks) update(blocking []uint64, log *slog.Logger) {
	blocked := len(c.blocking()) > 0
	c.blockers.Store(&blocking)
	switch {
	case !blocked && len(blocking) > 0:
		log.Warn("the voters with disk space are no majority: all members refuse writes; "+
			"free disk space, or delete keys and compact if the store takes it",
			"short", hexid.Each(hexid.Padded, blocking))
	case blocked && len(blocking) == 0:
		log.Info("the voters with disk space are a majority again")
	}
}

// checkpointHelps reports whether a checkpoint of so many bytes fits on the disk of an
// exhausted member, while a log that begins at first would still serve that member. It
// must free as much as it takes, unless the member lacks space only for its backlog.
func (c *clusterDisks) checkpointHelps(members []raft.Member, bytes int64, first uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(members, func(m raft.Member) bool {
		r := c.reports[m.ID]
		frees := bytes < r.free && bytes < r.data/2
		skipsBacklog := r.backlogged && bytes < r.free/4 // the ballast and the margin take the rest
		return r.status != nil && r.exhausted && (frees || skipsBacklog) && r.applied+1 >= first
	})
}

// WatchDisks measures this member's disk, polls the others, and acts on the result.
func (g *Guard) WatchDisks(ctx context.Context) error {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	trimmed, polled := time.Now(), time.Time{}
	return repeatDiskCheck(ctx, g.Node.LogWritten, func() error {
		space, err := g.reserve.check(g.deletes.lacksSpace() || g.Store.LacksSpace() || g.Node.LacksSpace())
		if err != nil {
			return err
		}
		self, members := g.Self, g.Node.Members()
		own := g.Node.Status()
		leading := own.Leader == self
		g.disks.record(self, newDiskReport(&admin.StatusResponse{
			MemberId: self,
			Raft:     &admin.Raft{Term: own.Term, LagReport: g.LagReport()},
			Space:    space.status(g.HasSpace(), g.Node.LacksSpace()),
		}))
		due := time.Since(polled) >= g.poll
		for _, m := range members {
			if due && m.ID != self && g.Peers != nil && (!m.Learner || leading) && g.disks.beginPoll(m.ID) {
				polled = time.Now()
				polls.Go(func() { g.disks.record(m.ID, g.pollDisk(ctx, m)) })
			}
		}
		v := g.disks.judge(self, members)
		if len(members) > 1 || len(g.disks.blocking()) > 0 { // a sole member's own reserve says it all
			g.disks.update(v.blocking, g.log)
		}
		forRaft := space.forRaft(v.dispensable)
		if leading && len(members) > 1 {
			total, inUse := g.Store.Size()
			forRaft.Pinned = total - inUse
		}
		g.Node.SetSpace(forRaft)
		g.Store.SetSpace(space.forStore())
		if time.Since(trimmed) >= trimInterval {
			trimmed = time.Now()
			g.trimLog(space, leading, members)
		}
		return nil
	})
}

// pollDisk reads the disk usage of a member from its status.
func (g *Guard) pollDisk(ctx context.Context, m raft.Member) diskReport {
	ctx, cancel := context.WithTimeout(ctx, cluster.StatusTimeout)
	defer cancel()
	response := new(admin.StatusResponse)
	if g.Peers.Invoke(ctx, m.ID, m.Address, admin.Peer_Status_FullMethodName, new(admin.StatusRequest), response) != nil {
		return diskReport{} // raft logs members that do not respond
	}
	return newDiskReport(response)
}

func (g *Guard) trimLog(space diskUsage, leading bool, members []raft.Member) {
	short := g.reserve.shortFor() >= trimInterval
	if !short && !leading {
		return
	}
	_, inUse := g.Store.Size()
	switch {
	case leading && g.disks.checkpointHelps(members, inUse, g.Node.Status().First):
		g.Node.TrimLog(0)
	case short && inUse < ballastBytes(space.reserve)/4:
		// Any member has room for a checkpoint, and one old entry may pin a whole segment.
		g.Node.TrimLog(0)
	case short:
		g.Node.TrimLog(shortTrailingBytes)
	}
}

// HandOverWhenShort transfers leadership while this member is short and writes go on.
// A leader cannot refuse entries, so it would fill its disk.
func (g *Guard) HandOverWhenShort(ctx context.Context) error {
	var tried time.Time
	return repeatDiskCheck(ctx, g.Node.LogWritten, func() error {
		if g.reserve.Enough() || time.Since(tried) < handOverInterval {
			return nil
		}
		to := g.disks.judge(g.Self, g.Node.Members()).successor
		if to == 0 {
			return nil
		}
		tried = time.Now()
		g.log.Info("free disk space is below reserve-bytes: transferring leadership", "member", hexid.Padded(to))
		transfer, cancel := context.WithTimeout(ctx, handOverInterval)
		defer cancel()
		if err := g.Node.TransferLeadership(transfer, to); err != nil && ctx.Err() == nil {
			g.log.Warn("cannot transfer leadership; retrying", "member", hexid.Padded(to), "cause", err)
		}
		return nil
	})
}
