// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/internal/inflight"
	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/logstore"
)

// Node is one member of the raft cluster. All methods may be called
// concurrently.
type Node struct {
	*core

	// Each part owns its state. newNode shows which others it uses.
	forwarder  *forwarder
	applier    *applier
	digests    *digestChecks
	reads      *reader
	membership *membership
	discovery  *discovery
	snapshots  *snapshotter
	replay     *replay
	loop       loopProbe

	proposalPool       *sync.Pool      // not global: a channel cannot leave the synctest bubble of its node
	submitted          chan submission // to handleRefusals
	localProposals     inflight.Calls  // calls of Propose, if there is a network
	forwardedProposals inflight.Calls  // calls of other members with their proposals

	// elections has hraft's newest report only: this member became the leader, or lost leadership.
	elections <-chan bool
	// leaderChanges has hraft's reports that the leader that this member knows has changed.
	leaderChanges chan hraft.Observation

	started      atomic.Pointer[hraft.Raft] // raft, for the transport, whose goroutines start earlier
	asyncWrites  atomic.Bool                // storage.Log.WriteAsync runs
	raftStopped  chan struct{}              // closed by Shutdown when hraft has stopped
	shutdownOnce sync.Once
	stopErr      error // what Shutdown returns; set under shutdownOnce
}

// Open starts the member from Config.Dir. It refuses a directory with which the
// member would lose data, and names the file and the numbers: corruption, the other
// kind of log store, a missing log or vote, and a machine that is older than
// the snapshot or newer than the log.
//
// A sole voter elects itself at once; AwaitReadIndex returns when it leads and
// has applied its log.
func Open(config Config, machine Machine) (_ *Node, err error) {
	if err := config.complete(); err != nil {
		return nil, err
	}
	n := newNode(config, machine)
	defer func() {
		if err == nil {
			return
		}
		if err = errors.Join(err, n.closeNetwork()); n.store != nil {
			err = errors.Join(err, n.store.Close())
		}
	}()
	n.store, err = storage.Open(config.storageConfig(), machine.AppliedIndex(), storage.Hooks{
		Fail: n.fail, Applied: n.progress.applied.Load, WritesAsync: n.writesAsync,
		Wrote: n.snapshots.onLogWrite, OpenCheckpoint: n.snapshots.offerCheckpoint,
	})
	if err != nil {
		return nil, err
	}
	open := n.openForService
	if config.Salvage {
		open = n.openForSalvage
	}
	if err := open(); err != nil {
		return nil, err
	}
	if err := n.metrics.register(config.Registerer); err != nil {
		return nil, errors.Join(err, n.raft.Shutdown().Error())
	}
	n.start()
	return n, nil
}

func newNode(config Config, machine Machine) *Node {
	n := &Node{
		submitted: make(chan submission, maxUnchecked), leaderChanges: make(chan hraft.Observation, 16),
		raftStopped: make(chan struct{}),
	}
	n.proposalPool = &sync.Pool{New: func() any { return &proposal{done: make(chan outcome, 1)} }}
	n.core = newCore(config, machine, newMetrics(n.gauges()))
	n.queue.large = config.ReplyBytes * largeResults / maxProposeResponse
	n.forwarder = newForwarder(n.core)
	n.applier = &applier{
		core: n.core, forwarder: n.forwarder, unawaited: n.forwarder.unawaited,
		awaitSynced: func(first, last uint64) (uint64, error) { return n.store.Log.AwaitSynced(first, last) },
	}
	n.digests = &digestChecks{core: n.core, batches: newReadBatches()}
	n.reads = &reader{core: n.core, digests: n.digests, localReads: newReadBatches(), remoteReads: newReadBatches()}
	n.membership = &membership{core: n.core, applier: n.applier, changeSlot: make(chan struct{}, 1)}
	n.discovery = &discovery{core: n.core, membership: n.membership}
	n.snapshots = &snapshotter{
		core: n.core, applier: n.applier, digests: n.digests,
		snapshotDue: make(chan struct{}, 1), snapshotSlot: make(chan struct{}, 1), receiveSlot: make(chan struct{}, 1),
	}
	n.replay = &replay{core: n.core}
	return n
}

func (n *Node) openForService() error {
	if err := n.store.FinishRecovery(n.machine.AppliedIndex()); err != nil {
		return err
	}
	if err := n.replay.beginReplay(); err != nil {
		return err
	}
	if wrap := n.config.WrapStores; wrap != nil {
		n.store.Wrap(wrap)
	}
	return n.openRaft()
}

func (n *Node) openRaft() error {
	applied := n.machine.AppliedIndex()
	n.progress.applied.Store(applied)
	n.applier.skipTo.Store(applied)
	snapshots, err := n.store.Snapshots.Load()
	if err != nil {
		return fmt.Errorf("raft: %w", err)
	}
	for _, m := range snapshots {
		n.applier.setConfiguration(m.Configuration, m.ConfigurationIndex)
		n.applier.last = storage.Position{Index: m.Index, Term: m.Term}
	}
	n.applier.notifyIfRemoved()
	if err := n.applier.locate(n.store.Log, applied); err != nil {
		return storage.AsCorrupt(fmt.Errorf("raft: %w", err))
	}
	h := n.config.hraftConfig()
	// storage.Open has refused a machine that is older than the newest
	// snapshot, so there is never a state to restore from it.
	h.NoSnapshotRestoreOnStart = true
	t := n.openTransport()
	if n.config.Bootstrap {
		address := t.LocalAddr()
		if n.config.Network != nil {
			address = hraft.ServerAddress(n.config.Address)
		}
		if err := n.store.Bootstrap(h, t, address); err != nil {
			return err
		}
	}
	n.opened = true                                // before hraft's goroutines begin
	err = logstore.CatchPanic(func() (err error) { // hraft panics when it cannot save its term
		n.raft, err = hraft.NewRaft(h, n.applier, n.store.Guarded, n.store.Votes, n.store.Snapshots, t)
		return err
	})
	if err != nil {
		return fmt.Errorf("raft: start: %w", err)
	}
	n.elections = n.raft.LeaderCh()
	n.started.Store(n.raft)
	return n.checkMembership()
}

// checkMembership refuses a log of a cluster to which this member does not
// belong.
func (n *Node) checkMembership() error {
	servers := n.raft.GetConfiguration().Configuration().Servers
	if len(servers) == 0 || n.config.Network != nil {
		return nil // a new member's log may not yet contain the entry that added it
	}
	if _, listed := findServer(servers, n.id); listed {
		return nil
	}
	return errors.Join(
		fmt.Errorf("%w: the log in %s belongs to a cluster without member %s", ErrWrongMember, n.config.Dir, n.id),
		n.raft.Shutdown().Error())
}

func (n *Node) start() {
	isLeader := func(o *hraft.Observation) bool { _, ok := o.Data.(hraft.LeaderObservation); return ok }
	n.raft.RegisterObserver(hraft.NewObserver(n.leaderChanges, false, isLeader))
	n.work.Go(func() { n.store.Log.WriteAsync(n.raftStopped) })
	n.asyncWrites.Store(true)
	n.work.Go(n.watchLeadership)
	n.work.Go(n.watchLeaderChanges)
	go n.handleRefusals() // hraft may never complete its futures
	n.work.Go(n.submitQueued)
	n.work.Go(n.snapshots.takeSnapshots)
	n.calls.Go(func() { n.reads.localReads.serve(n.stopping, n.reads.confirmReadIndex) })
	n.electSoleVoter()
	if n.config.Network == nil {
		return
	}
	n.calls.Go(func() { n.reads.remoteReads.serve(n.stopping, n.reads.remoteReadIndex) })
	n.calls.Go(func() { n.digests.batches.serve(n.stopping, n.digests.compareWanted) })
	n.calls.Go(n.digests.compareRegularly)
	n.calls.Go(n.forwarder.forwardQueued)
	n.calls.Go(n.discovery.announceUntilKnown)
	n.calls.Go(n.discovery.searchRegularly)
	n.calls.Go(n.watchLogWrites)
	n.calls.Go(func() {
		<-n.stopping
		if n.failed() != nil { // a failed member must not stay the leader
			if err := n.closeNetwork(); err != nil {
				n.config.Logger.Warn("raft: network not closed", "err", err)
			}
		}
	})
}

// electSoleVoter makes a sole voter the leader without delay. hraft's main loop
// starts an election at once when its timeouts are shortened, and hraftConfig
// has set them a little longer. With other voters that would only disturb them.
func (n *Node) electSoleVoter() {
	if !n.isSoleVoter() {
		return
	}
	reload := n.raft.ReloadableConfig()
	reload.ElectionTimeout = n.config.ElectionTimeout
	reload.HeartbeatTimeout = n.config.ElectionTimeout
	if err := n.raft.ReloadConfig(reload); err != nil {
		n.config.Logger.Warn("raft: sole voter waits for its election timeout", "err", err)
	}
}

// writesAsync reports whether this member leads others. A sole voter has nobody to
// send to during a write.
func (n *Node) writesAsync() bool {
	return n.asyncWrites.Load() && n.raft.State() == hraft.Leader && !n.isSoleVoter()
}

func (n *Node) closeNetwork() error {
	switch {
	case n.transport != nil:
		return n.transport.Close()
	case n.config.Network != nil:
		return n.config.Network.Close()
	}
	return nil
}
