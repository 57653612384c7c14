// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/compaction"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/daemon/internal/divergence"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/daemon/internal/tracing"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/diskspace"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/ca"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
	"github.com/cleatd/cleat/watch"
)

// member is one run of a member, from start to shutdown. It only connects its parts,
// each of which owns its state. A recovery or a restore uses one with only the store open.
type member struct {
	*process
	*tasks
	registry     *prometheus.Registry
	memoryBytes  int64 // limit of this member; used only by Open and Run
	salvagingLog bool  // set while openRaftForSalvage runs; nothing else applies entries then

	// Set by openState, which completes the facts.
	facts   lifecycle.Facts
	state   lifecycle.State
	store   *kv.Store
	machine *state.Machine
	keeper  *lease.Keeper
	quota   *disk.Quota

	// Set by openRaft.
	incarnations *incarnation.Table
	departure    *membership.Departure
	peers        *peer.Transport // nil: no peer listener
	node         *raft.Node
	view         cluster.View
	members      *membership.Service
	exchange     *incarnation.Exchange
	detector     *splitbrain.Detector
	guard        *disk.Guard
	divergence   *divergence.Checker
	backups      *backups.Service

	// Set by the later steps of start.
	hub         *watch.Hub
	pki         *pki.Authority
	admission   *membership.Admission
	adminServer *adminserver.Server
	tracing     *tracing.Provider
	passwords   *auth.Passwords
	server      *api.Server
	accessLog   *accesslog.Log // nil: none
	ca          *ca.Server

	liveness       liveness
	serverForPeers atomic.Pointer[api.Server] // other members may call before server is set
}

// start runs the member on the data directory, which is open. If mayServe is not nil,
// it is called before anybody can connect to a member that is alone.
func (m *member) start(ctx context.Context, mayServe func(*member) error) error {
	var run context.Context
	m.registry = m.newRegistry()
	m.tasks, run = startTasks(ctx, m.process)
	err := m.runSteps(m.advisor, []step{
		{"open the network listeners", func() error { return m.openNetworkListeners(ctx) }},
		{"check the data directory", func() error { return m.advisor().Refusal(m.facts) }},
		{"open the store", m.openState}, // before the log, which replays into it
		{"check the cluster ID", m.checkCluster},
		{"load the certificates", m.openExistingCertificates}, // before other members connect
		{"open the raft log", m.openRaft},
		{"connect to the other members", m.openExistingPeers}, // an election needs them
		{"register metrics", func() error { return m.registry.Register(memberMetrics{m}) }},
		{"start background tasks", func() error { return m.startClusterTasks(run) }},      // before this member can lead
		{"form the cluster", func() error { return m.cancelOnFatal(ctx, m.formCluster) }}, // before the CA, whose keys are replicated
		{"create the certificates", func() error { return m.cancelOnFatal(ctx, m.openCertificates) }},
	})
	if err == nil && mayServe != nil {
		err = mayServe(m)
	}
	if err != nil {
		return err
	}
	return m.runSteps(m.advisor, []step{
		{"accept other members", m.acceptPeers},
		{"start background tasks", func() error { return m.startOutwardTasks(run) }},
		{"start tracing", func() error { return m.openTracing(run) }},
		{"serve requests", func() error { return m.serve(run) }}, // last: requests need all of the above
	})
}

func (m *member) openNetworkListeners(ctx context.Context) error {
	return m.listeners.Apply(ctx, listen.MemberAddresses(m.config(), m.advertisedWith(m.config())), m.startProgress.SetWaiting)
}

func (m *member) openState() error {
	m.memoryBytes = m.memoryLimit(m.config().MemoryBytes)
	o := kv.Options{
		Dir: filepath.Join(m.dir.Path(), "state"), FS: m.faults.state, Space: m.reserve.InitialStoreSpace(),
		CacheBytes: memory.CacheBytes(m.memoryBytes), RecordCacheBytes: memory.RecordCacheBytes(m.memoryBytes),
		Logger: m.log, Registerer: m.registry, Fatal: m.fail, OpenFiles: listen.StoreFiles(),
	}
	if _, total, err := diskspace.Measure(m.dir.Path()); err == nil {
		o.TableBytes = disk.TableBytes(total)
	}
	if m.faults.kv != nil {
		m.faults.kv(&o)
	}
	if m.probe != nil {
		m.probe.ConfigureStore(&o)
	}
	var err error
	if m.store, err = kv.Open(o); err != nil {
		return m.advisor().OnDataDir(err)
	}
	if err := state.CheckFormat(m.store, m.newestFormat); err != nil {
		return m.advisor().OnDataDir(err)
	}
	m.facts.Salvage = m.store.Salvaging()
	m.state = m.facts.State()
	store := m.store // shutdown clears the field
	m.quota = disk.NewQuota(m.config().QuotaBytes, func() int64 { total, _ := store.Size(); return total }, m.log)
	leases, err := lease.Load(state.LeaseReader(m.store), m.registry)
	if err != nil {
		return err
	}
	tokens := auth.NewTokens(m.config().TokenTTL())
	m.machine = state.New(state.Config{
		Store: m.store, Leases: leases, Tokens: tokens, MaxFormat: m.newestFormat, Logger: m.log, Fatal: m.failMachine,
	})
	m.startProgress.Follow(m.machine)
	m.keeper = lease.NewKeeper(leases, lease.KeeperOptions{
		ConfirmLeadership: m.confirmLeadership, Expire: m.proposeExpiry, Checkpoint: m.proposeCheckpoint, Logger: m.log, Registerer: m.registry,
		CheckpointInterval: m.steps.LeaseCheckpoint,
	})
	return nil
}

func (m *member) checkCluster() error {
	cluster, err := m.machine.Cluster()
	if err != nil {
		return err
	}
	if cluster != 0 && cluster != m.dir.ClusterID() {
		return lifecycle.Recovering.Errorf("data directory %s: member.json names cluster %s, the state belongs to cluster %s: "+
			"if cleatd recover was interrupted, run it again",
			m.dir.Path(), hexid.Padded(m.dir.ClusterID()), hexid.Padded(cluster))
	}
	return nil
}

// assemble creates the parts that need the raft log.
func (m *member) assemble() {
	v := cluster.View{ClusterID: m.dir.ClusterID(), Self: m.dir.MemberID(), State: m.state, Node: m.node, Machine: m.machine, Store: m.store, Peers: m.peers}
	m.view = v
	m.members = membership.New(v, membership.Config{
		Dir: m.dir, Settings: m.settings, Listeners: m.listeners, NewestFormat: m.newestFormat, Departure: m.departure, Logger: m.log,
		Revoke: func(ctx context.Context, id uint64) error { return m.pki.RevokeMember(ctx, id) }, // a new cluster creates its CA later
	})
	m.exchange = incarnation.NewExchange(v, m.incarnations, m.dir, m.fail, m.log)
	m.detector = splitbrain.New(v, splitbrain.Config{
		Dir: m.dir, Settings: m.settings, Listeners: m.listeners, Incarnations: m.incarnations, Members: m.members, Fail: m.fail, Logger: m.log,
		Yield: func() { m.requestRestart(restart{"yielding to a recovered cluster", m.replaceMember(false)}) }, // a join may finish meanwhile
	})
	m.guard = disk.NewGuard(v, m.reserve, m.quota, m.steps.DiskPoll, m.log)
	m.divergence = divergence.New(v, m.settings, m.steps.SliceCost, m.registry, m.log)
	m.backups = backups.New(v, m.dir.Path(), m.reserve, m.settings, m.log)
}

func (m *member) startClusterTasks(run context.Context) error {
	m.hub = watch.NewHub(m.store, watch.Options{Logger: m.log, Registerer: m.registry, PendingBytes: m.steps.PendingBytes})
	m.supervise(run, "watch", m.hub.Run)
	m.supervise(run, "liveness", func(ctx context.Context) error { return m.liveness.run(ctx, m.applyProgress) })
	m.supervise(run, "status", func(ctx context.Context) error { return m.systemd.ReportStatus(ctx, m.statusText) })
	if !m.state.Replicates() {
		return nil
	}
	m.supervise(run, "incarnations", m.exchange.Run) // early: until then this member does not vote
	m.supervise(run, "check for unknown members", func(ctx context.Context) error { return m.exchange.CheckStrangers(ctx, m.detector.NoteCopy) })
	m.supervise(run, "disk space check", m.guard.WatchDisks)
	m.supervise(run, "quota check", m.guard.WatchQuota)
	m.supervise(run, "compaction", func(ctx context.Context) error { return compaction.Run(ctx, m.view, m.settings, m.log) })
	m.supervise(run, "join", m.members.RequestMembership)
	m.supervise(run, "kept data", m.members.DeleteReplaced)
	m.supervise(run, "removal receipts", m.members.VoidReceipts)
	m.supervise(run, "token expiry", m.machine.Tokens().Run)
	m.supervise(run, "member registration", m.members.KeepRegistered)
	m.supervise(run, "leader tasks", func(ctx context.Context) error { return m.node.RunAsLeader(ctx, m.lead) })
	return nil
}

// startOutwardTasks starts the tasks that reach beyond the cluster. A member that joins
// another one instead of serving must not run them.
func (m *member) startOutwardTasks(run context.Context) error {
	if m.state.Replicates() {
		m.supervise(run, "backups", func(ctx context.Context) error { return m.backups.Run(ctx, m.registry) })
		m.supervise(run, "search for other clusters", func(ctx context.Context) error { return m.detector.Run(ctx, m.pki) })
	}
	return nil
}

// formCluster stores the cluster ID in a new cluster. With other members it does
// nothing, because they may be down and there may be no leader to wait for.
func (m *member) formCluster(ctx context.Context) error {
	if m.hasPeers() || m.state.Salvages() {
		return nil
	}
	ctx, cancel := m.withApplyTimeout(ctx)
	defer cancel()
	if err := m.awaitLeader(ctx); err != nil {
		return err
	}
	if cluster, err := m.machine.Cluster(); err != nil || cluster != 0 {
		return err
	}
	if _, err := cluster.Committed(m.node.Propose(ctx, state.FormCommand(m.dir.ClusterID()))); err != nil {
		return err
	}
	return m.members.Register(ctx)
}

// withApplyTimeout returns a context that is canceled when nothing has been applied for
// cluster.StartTimeout. A fixed timeout would fail the start of a member with a long log
// or a large entry.
func (m *member) withApplyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		applied := func() [2]uint64 { return [2]uint64{m.machine.AppliedIndex(), m.machine.ApplySteps()} }
		for last := applied(); backoff.Sleep(ctx, cluster.StartTimeout) == nil; {
			now := applied()
			if now == last {
				cancel(fmt.Errorf("no entry was applied for %v: %w", cluster.StartTimeout, context.DeadlineExceeded))
			}
			last = now
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// hasPeers reports whether the cluster has other members, or will have once this
// one has joined.
func (m *member) hasPeers() bool {
	members := m.node.Members()
	other := slices.ContainsFunc(members, func(s raft.Member) bool { return s.ID != m.dir.MemberID() }) // this one may be removed
	return other || len(members) == 0 && m.dir.Joined() != nil
}

// advisor also knows whether the running member has peers.
func (m *member) advisor() diagnosis.Advisor {
	a := m.process.advisor()
	a.Standing = func() diagnosis.Standing {
		switch {
		case m.node == nil:
			return m.standing()
		case m.hasPeers():
			return diagnosis.InCluster
		}
		return diagnosis.Alone
	}
	return a
}

// shutdown reverses start.
func (m *member) shutdown(ctx context.Context) error {
	var errs []error
	if m.node != nil { // first: clients continue at the new leader
		transfer, cancel := context.WithTimeout(ctx, m.stopTimeout/2)
		m.node.StepDown(transfer)
		cancel()
	}
	if m.members != nil {
		defer context.AfterFunc(ctx, m.members.CancelRemovals)()
	}
	if m.server != nil {
		m.server.Stop(ctx)
		m.replaceAccessLog(nil)
	}
	if m.tracing != nil {
		m.tracing.Close(ctx, m.stopTimeout/4) // after the last request
		m.tracing = nil
	}
	if m.ca != nil {
		m.ca.Close()
	}
	m.stopTasks() // before the node, because leader tasks may still propose
	if m.node != nil {
		errs = append(errs, m.node.Shutdown(ctx))
	}
	// A node that has not stopped may still use the store, which then stays open: the
	// next start finds its data as after a kill.
	if m.store != nil && errors.Join(errs...) == nil {
		errs = append(errs, m.store.Close())
	}
	m.server, m.ca, m.node, m.store, m.pki, m.peers = nil, nil, nil, nil, nil, nil
	return errors.Join(errs...)
}
