// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/cleatd/cleat/test/simulation/internal/host"
	"github.com/cleatd/cleat/test/simulation/internal/workload"
)

// freeingTime covers the longest back-off of a Pebble compaction.
const freeingTime = 3 * time.Minute

// checkSpace follows the faults of an episode, while the disks are still full. It compares
// the cluster with docs/operate/disk-space.md, and takes some of the
// steps there in a random order. In the end all members must accept writes.
func (c *cluster) checkSpace() {
	if !c.plan.space.tight() {
		return
	}
	p := &c.pressure
	c.checkQuorum()
	if p.laggard != nil {
		p.endLag()
	}
	c.checkShortMembers()
	c.checkRelease()
	c.checkGrowth()
	if p.rejoins {
		release := c.missTruncation()
		c.rejoinOnFullDisk()
		release()
	}
	if len(c.members()) == 1 || p.oneIn(3) {
		c.compactInSteps()
	}
	if c.plan.space.data == longKeys && !p.oneIn(4) {
		c.deleteAll()
	}
	steps := []func(){c.restartMember, c.deletePart, pick(p.dice, c.restartMember, c.deletePart), c.repeatFailedDelete, c.squeezeAnother}
	for _, step := range shuffled(p.dice, steps) {
		step()
		if p.leaves != aboveReserve {
			c.squeezeAgain()
			time.Sleep(inFlight)
		}
		if m := pick(p.dice, c.members()...); m.running() != nil && m.running().state.Store().LacksSpace() && !p.oneIn(5) {
			c.restart(m) // the Pebble compaction that did not fit resumes
		}
	}
	c.checkSizes()
	if p.oneIn(3) || c.plan.space.data == longKeys {
		c.deleteAll()
		time.Sleep(500 * time.Millisecond)
	}
	c.freeSpace()
}

// expect fails if a problem outlasts the recovery from the last fault.
func (c *cluster) expect(rule string, problem func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), c.recovery()+15*time.Second)
	defer cancel()
	if err := eventually(ctx, 3*time.Second, problem); err != nil {
		c.failf(rule, "%v%s", err, c.describeDisks())
	}
}

// unstarved returns the members that run and have had space for all their writes.
func (c *cluster) unstarved() []*machine {
	return slices.DeleteFunc(c.members(), func(m *machine) bool { return m.running() == nil || !m.ready || m.space.starved })
}

// short reports whether the member is below its reserve, or refuses entries.
func (m *machine) short() bool {
	return m.belowReserve() || m.running() != nil && m.running().node.LacksSpace()
}

// roomyMajority reports whether the voters that run and are not short are a majority.
func (c *cluster) roomyMajority() bool {
	roomy := slices.DeleteFunc(c.members(), func(m *machine) bool { return m.role != voter || m.running() == nil || m.short() })
	return len(roomy) > c.plan.voters/2
}

// checkQuorum requires a commit, unless other programs have taken too much of a majority.
func (c *cluster) checkQuorum() {
	c.expect(ruleKeepsQuorum, func(ctx context.Context) error {
		voters := slices.DeleteFunc(c.members(), func(m *machine) bool {
			return m.role != voter || m == c.pressure.laggard || m.space.starved || m.space.takes > 0 && c.plan.voters > 1
		})
		if len(voters) <= c.plan.voters/2 {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return pick(c.pressure.dice, voters...).commitOrCompact(ctx)
	})
}

// commitOrCompact makes a write on a full disk. Earlier deletes may have used up the
// member's share, until they are compacted.
func (m *machine) commitOrCompact(ctx context.Context) error {
	if err := m.commit(ctx); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
		return err
	}
	return m.compact(ctx)
}

func (m *machine) compact(ctx context.Context) error {
	kv := pb.NewKVClient(m.cluster.probes[m])
	now, err := kv.Range(ctx, &pb.RangeRequest{Key: []byte(healthKey)})
	if err == nil {
		err = m.cluster.sendCompaction(ctx, kv, &pb.CompactionRequest{Revision: now.Header.Revision, Physical: true})
	}
	if errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return nil
	}
	return err
}

// shortLog is what a member below its reserve keeps of its log, and the step in which it
// counts that.
const shortLog = 1<<20 + 256<<10

func (c *cluster) checkShortMembers() {
	c.expect(ruleShortMember, func(context.Context) error {
		successors := slices.DeleteFunc(c.members(), func(m *machine) bool {
			return m.role != voter || m.running() == nil || m.short() || !m.aboveReserve()
		})
		for _, m := range c.unstarved() {
			switch r := m.running(); {
			case r == nil || !m.belowReserve():
			case r.leads > 0 && len(successors) > c.plan.voters/2:
				return fmt.Errorf("%s leads", m)
			case !r.node.LacksSpace() && c.leadership().machine != nil:
				if log := m.space.store.loggedBytes(r.node.Status().First); log > shortLog {
					return fmt.Errorf("%s keeps %d bytes of entries; want at most %d", m, log, shortLog)
				}
			}
		}
		return nil
	})
}

// checkGrowth requires that members with space refuse puts for a second, if they are no
// majority and reach a voter that is short.
func (c *cluster) checkGrowth() { c.expect(ruleKeepsQuorum, c.refusesGrowth) }

func (c *cluster) refusesGrowth(ctx context.Context) error {
	for range 5 {
		members := c.unstarved()
		roomy := slices.IndexFunc(members, func(m *machine) bool { return !m.short() })
		known := slices.ContainsFunc(members, func(m *machine) bool { return m.role == voter && m.short() })
		if !known || roomy < 0 || c.roomyMajority() {
			return nil
		}
		if err := members[roomy].put(ctx); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
			return fmt.Errorf("the voters with space are no majority, but a put at %s returns %v", members[roomy], err)
		}
		time.Sleep(200 * time.Millisecond)
	}
	return nil
}

// squeezeAnother takes a member just below its reserve for a while, beside one that is short
// or down.
func (c *cluster) squeezeAnother() {
	members := shuffled(c.pressure.dice, c.unstarved())
	roomy := slices.DeleteFunc(slices.Clone(members), (*machine).short)
	if len(roomy) < 2 || len(roomy) == len(c.members()) {
		return
	}
	m, release := roomy[0], nothing
	c.expect(ruleKeepsQuorum, func(ctx context.Context) error {
		if !m.belowReserve() { // also after it has truncated its log
			release = together(release, m.take(int64(c.plan.space.reserve)*7/8-m.ballast()))
		}
		return c.refusesGrowth(ctx)
	})
	release()
}

// checkSizes compares what each store reports with its files.
func (c *cluster) checkSizes() {
	c.expect(ruleSize, func(context.Context) error {
		for _, m := range c.unstarved() {
			r := m.running()
			if r == nil { // it has ended while another store was locked
				continue
			}
			size, _ := r.state.Store().Size()
			tables, _ := m.Disk.Files("data/state/*.sst")
			blobs, _ := m.Disk.Files("data/state/*.blob")
			if size < tables+blobs || size > m.Disk.Used("data/state")+int64(2*c.plan.sizes.memtable+512<<10) {
				return fmt.Errorf("%s reports %d bytes, and has %d in tables and %d in blob files", m, size, tables, blobs)
			}
		}
		return nil
	})
}

func (c *cluster) restartMember() { c.restart(pick(c.pressure.dice, c.members()...)) }

// restart keeps a member down until the others have noticed it.
func (c *cluster) restart(m *machine) {
	p := &c.pressure
	restart := m.stopAndWait(pick(p.dice, m.kill, m.terminate, m.crashInFlush))
	if len(c.members()) > 1 {
		time.Sleep(2 * time.Second)
		c.checkGrowth()
		c.squeezeAnother()
	}
	c.squeezeAgain()
	restart()
	c.checkSizes()
}

// crashInFlush stops cleatd in order, and kills it when it syncs a table or a blob file.
func (m *machine) crashInFlush() {
	disarm := m.Disk.BeforeSync(1, func(path string) bool {
		return strings.HasSuffix(path, ".sst") || strings.HasSuffix(path, ".blob")
	}, m.kill)
	defer disarm()
	m.terminate()
	<-m.process.Done()
}

// missTruncation keeps the victim down while the others truncate their logs, as they would
// after more writes. Another program leaves it too little for a large checkpoint.
func (c *cluster) missTruncation() (release func()) {
	p := &c.pressure
	m := p.machines[0]
	if len(c.unstarved()) < len(c.members()) || !c.roomyMajority() {
		return nothing
	}
	restart := m.stopAndWait(m.terminate)
	// More than a segment, so that the truncation deletes one.
	c.fill(workload.Bulk{Bytes: c.plan.sizes.segment + 64<<10, Key: p.keyBytes, Value: 16 << 10, Rate: fillRate}, p.Uint64())
	for _, other := range c.members() {
		if r := other.running(); r != nil {
			r.process.Go(func() { r.node.TrimLog(0) })
		}
	}
	time.Sleep(100 * time.Millisecond)
	release = m.take(int64(p.bytes(safeRoom+64<<10, safeRoom*5/4)))
	restart()
	time.Sleep(3 * inFlight)
	return release
}

// serving returns a member that commits now, or nil.
func (c *cluster) serving() *machine {
	for _, m := range shuffled(c.pressure.dice, c.members()) {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if r := m.running(); r != nil && !r.node.LacksSpace() && m.commitOrCompact(ctx) == nil {
			return m
		}
	}
	return nil
}

// compactInSteps sends compactions of older revisions in quick succession, so that they queue.
// Meanwhile Pebble compactions are slow, as they are with more data.
func (c *cluster) compactInSteps() {
	p, m := &c.pressure, pick(c.pressure.dice, c.members()...)
	r := m.running()
	if r == nil || !m.ready {
		return
	}
	kv, store := pb.NewKVClient(c.probes[m]), r.state.Store()
	m.space.mergeDelay = p.duration(10*time.Millisecond, 40*time.Millisecond)
	defer func() { m.space.mergeDelay = 0 }()
	for range 2 {
		time.Sleep(inFlight)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		revision := store.Compacted() + p.Int64N(1+max(0, store.Revision()-store.Compacted())/2)
		for range 3 + p.IntN(3) {
			time.Sleep(pick(p.dice, 0, p.duration(time.Millisecond, 20*time.Millisecond)))
			revision++
			_ = c.sendCompaction(ctx, kv, &pb.CompactionRequest{Revision: revision}) // it may be too old or too new
		}
		cancel()
	}
}

// deletePart deletes some of the data, which has to free space on disks below their reserve.
func (c *cluster) deletePart() {
	p, s, m := &c.pressure, c.plan.space, c.serving()
	if m == nil {
		return
	}
	from, before := p.IntN(128), c.workload.BulkBytes()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	_, err := m.cleatctl(ctx, "del", string(workload.BulkKey(from)), string(workload.BulkKey(from+pick(p.dice, 45, 45, 80))), "--range", "--compact")
	live := c.workload.BulkBytes()
	if err != nil || s.data != largeValues || s.coarse {
		return
	}
	slack := live/50 + max(4*smallTable, (before-live)/2) + 32<<10 // Pebble's first level may keep the tombstones
	c.expect(ruleFrees, func(context.Context) error {
		most := int64(c.workload.StoredBytes() + slack)
		blobs, _ := m.Disk.Files("data/state/*.blob")
		if blobs <= most || m.space.starved || !m.belowReserve() || m.Disk.Free() < 2*s.margin() {
			return nil
		}
		if r := m.running(); r != nil && r.state.Store().LacksSpace() { // a Pebble compaction does not fit
			return nil
		}
		return fmt.Errorf("%s has %d bytes of blob files for %d of data, of formerly %d", m, blobs, live, before)
	})
}

// repeatFailedDelete compacts, deletes a key, and sends deletes whose condition fails. Those
// must not use up the share. They also grow the log, that of a sole member by up to a segment.
func (c *cluster) repeatFailedDelete() {
	m := c.serving()
	if m == nil || !m.short() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	kv, key := pb.NewKVClient(c.probes[m]), bytes.Repeat([]byte{'?'}, 15<<10) // deleting it is small, but only just
	first, err := kv.Range(ctx, &pb.RangeRequest{Key: workload.BulkKey(0), RangeEnd: workload.BulkKey(255), Limit: 1, KeysOnly: true})
	if err != nil || len(first.Kvs) == 0 || m.compact(ctx) != nil {
		return
	}
	// Earlier deletes count while the newest compaction runs, which may be another client's.
	state := m.member.state
	compacted := state.Store().Compacted()
	select {
	case <-state.CompactionDone(compacted):
	case <-ctx.Done():
		return
	}
	if _, err := kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: first.Kvs[0].Key}); err != nil {
		return
	}
	request := &pb.TxnRequest{
		Compare: []*pb.Compare{{Key: key[:1], Result: pb.Compare_GREATER, Target: pb.Compare_VERSION}},
		Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}},
	}
	count := 16
	if len(c.members()) == 1 {
		count += c.plan.sizes.segment / len(key)
	}
	for n := range count {
		if _, err = kv.Txn(ctx, request); errors.Is(err, rpctypes.ErrGRPCNoSpace) && n > 0 && state.Store().Compacted() == compacted {
			c.failf(ruleSmallDeletes, "%s refuses one after %d whose condition has failed", m, n)
		} else if err != nil {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// rejoinOnFullDisk removes the victim, and another program fills its disk. It must wait
// instead of joining again if a second copy of its data cannot fit. Then the operator frees space.
func (c *cluster) rejoinOnFullDisk() {
	p := &c.pressure
	m := p.machines[0]
	if len(c.unstarved()) < len(c.members()) || !m.expendable() || !c.roomyMajority() {
		return
	}
	cluster := m.clusterID()
	m.condemn()
	(&injection{seed: p.Uint64()}).begin(m, func(j *job) {
		j.remove()
		j.awaitDismissal()
		j.useClusterToken()
		m.settings["on-removal"] = "rejoin"
		m.take(0)
		free, data := m.Disk.Free()+m.ballast(), m.Disk.Used("data/state")
		m.start()
		time.Sleep(500 * time.Millisecond)
		refused := strings.Contains(m.waitsFor().GetWhat(), "enlarge the disk")
		if free < data && !refused {
			c.failf(ruleRejoinFits, "%s does not refuse it with %d bytes of data and %d free", m, data, free)
		}
		m.releaseSpace()
		if refused {
			c.reach(stateNoRejoin)
			m.kill() // as its status advises
		}
		m.start()
		j.awaitHealth(cluster)
		delete(m.settings, "on-removal")
	})
	c.awaitJobs()
	p.machines, m.space.episodeSpace = nil, episodeSpace{} // the new member has space
}

// freeSpace deletes and compacts until all members accept writes. Other programs keep what
// they have taken beside the reserve.
func (c *cluster) freeSpace() {
	refused := slices.ContainsFunc(c.members(), (*machine).short)
	for _, m := range c.members() {
		m.space.squeezed = false
		if m.space.starved || m.space.takes > 0 && c.pressure.leaves != aboveReserve {
			m.releaseSpace()
			m.start()
		}
	}
	for until := host.Now() + freeingTime; ; time.Sleep(time.Second) {
		err := errors.New("no member commits")
		if m := c.serving(); m != nil {
			ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
			c.workload.ClearAlarm(c.pressure.Uint64())
			_, err = m.cleatctl(ctx, "del", workload.BulkPrefix, "--prefix", "--compact")
			cancel()
		}
		if err == nil {
			err = c.awaitGrowth(10 * time.Second)
		}
		if err == nil {
			break
		}
		if host.Now() > until {
			c.failf(ruleFrees, "after %s: %v%s", freeingTime, err, c.describeDisks())
		}
	}
	if refused {
		c.reach(stateWritesBack)
	}
	c.resetSpace()
	c.checkBallast()
}

// checkBallast requires that members which accept writes hold half of their reserve again.
func (c *cluster) checkBallast() {
	reserve := int64(c.plan.space.reserve)
	c.expect(ruleBallast, func(context.Context) error {
		for _, m := range c.unstarved() {
			if m.aboveReserve() && m.ballast() < reserve/2 {
				return fmt.Errorf("%s has too little", m)
			}
		}
		return nil
	})
}

// awaitGrowth waits until each member has caught up and accepted a put.
func (c *cluster) awaitGrowth(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for _, m := range c.members() {
		err := eventually(ctx, 3*time.Second, func(ctx context.Context) error {
			if err := m.read(ctx); err != nil {
				return err
			}
			return m.put(ctx)
		})
		if err != nil {
			return fmt.Errorf("%s accepts no put: %w", m, err)
		}
	}
	return nil
}

func (m *machine) put(ctx context.Context) error {
	_, err := pb.NewKVClient(m.cluster.probes[m]).Put(ctx, &pb.PutRequest{Key: []byte(healthKey)}, grpc.WaitForReady(true))
	return err
}

func (c *cluster) describeDisks() (text string) {
	for _, m := range c.members() {
		text += fmt.Sprintf("\n%s has %d bytes free; ballast %d, log %d, state %d", m, m.Disk.Free(), m.ballast(), m.Disk.Used("data/raft/wal"), m.Disk.Used("data/state"))
	}
	return text
}
