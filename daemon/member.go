// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"sync"
	"sync/atomic"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/backups"
	"github.com/cleatd/cleat/daemon/internal/clienttls"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/compaction"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/daemon/internal/divergence"
	"github.com/cleatd/cleat/daemon/internal/handover"
	"github.com/cleatd/cleat/daemon/internal/incarnation"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/maintenance"
	"github.com/cleatd/cleat/daemon/internal/membership"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/repair"
	"github.com/cleatd/cleat/daemon/internal/scrub"
	"github.com/cleatd/cleat/daemon/internal/splitbrain"
	"github.com/cleatd/cleat/daemon/internal/tracing"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/ca"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
	"github.com/cleatd/cleat/watch"
)

// member is one run of a member, from start to shutdown. It only connects its parts, each
// of which owns its data. A field is set by the step of start that its comment names.
type member struct {
	*tasks
	facts   lifecycle.Facts
	stopped bool // shutdown was called

	// openState
	store        *kv.Store
	machine      *state.Machine
	memoryBytes  int64         // the limit of the process; used only by Open and Run
	caches       memory.Caches // fixed until the store is opened again
	state        lifecycle.State
	quota        *disk.Quota
	salvagingLog bool // set while openRaftForSalvage runs; nothing else applies entries then

	// openRaft
	incarnations *incarnation.Table
	departure    *membership.Departure
	peers        *peer.Transport // nil: no peer listener
	node         *raft.Node
	view         cluster.View
	members      *membership.Service
	exchange     *incarnation.Exchange
	detector     *splitbrain.Detector
	guard        *disk.Guard
	keeper       *leaseKeeper
	clock        clock
	activity     *activity
	divergence   *divergence.Checker
	backups      *backups.Service
	scrub        *scrub.Scrubber
	corruption   string    // what an earlier run has found, if this one starts nevertheless
	departed     sync.Once // see stopAfterRemoval

	// openExistingCertificates or openCertificates
	pki  *pki.Authority
	port *outside.Port

	// startClusterTasks
	hub            *watch.Hub
	liveness       liveness
	addressNotices addressNotices

	// openExistingPeers or acceptPeers
	joins       *membership.Admission
	repairs     *repair.Service
	turns       *maintenance.Service
	adminServer *adminserver.Server

	// openTracing and serve
	tracing   *tracing.Provider
	passwords *auth.Passwords
	server    *api.Server
	accessLog *accesslog.Log // nil: none
	ca        *ca.Server
	clients   atomic.Pointer[clienttls.Monitor]
}

// start runs the member on the data directory, which is open. Its tasks get the context run,
// which outlasts ctx. A step may refuse the start; package lifecycle lists the reasons.
func (m *member) start(ctx, run context.Context) error {
	return runSteps(m.Process, m.Advisor, []step{
		{"derive the address", func() error { return m.Joiner.DeriveHost(ctx) }},
		{"open the network listeners", func() error { return m.openNetworkListeners(ctx) }},
		{"check the data directory", func() error { return m.Advisor().Refusal(m.facts) }},
		{"open the store", m.openState}, // before the log, which replays into it
		{"check the cluster ID", m.checkCluster},
		{"load the certificates", m.openExistingCertificates}, // before other members connect
		{"open the raft log", m.openRaft},
		{"connect to the other members", m.openExistingPeers}, // an election needs them
		{"register metrics", func() error { return m.Registry.Register(memberMetrics{m}) }},
		// Before this member can lead:
		{"start background tasks", func() error { return m.startClusterTasks(run) }},
		// Before the CA, whose keys are replicated:
		{"form the cluster", func() error { return m.CancelOnFatal(ctx, m.formCluster) }},
		{"prepare the second site", func() error { return m.CancelOnFatal(ctx, m.awaitSource) }},
		{"create the certificates", func() error { return m.CancelOnFatal(ctx, m.openCertificates) }},
		{"accept other members", m.acceptPeers},
		{"look for other restored members", func() error { return m.checkSiblings(ctx, run) }},
		{"start background tasks", func() error { return m.startOutwardTasks(run) }},
		{"start tracing", func() error { return m.openTracing(run) }},
		{"serve requests", func() error { return m.serve(run) }}, // last: requests need all of the above
	})
}

// openState opens the store, which has the last fact about the member's state.
func (m *member) openState() error {
	s, err := m.OpenStorage(m.Registry, m.failMachine)
	m.store = s.Store // also after an error, for shutdown to close it
	if err != nil {
		return err
	}
	m.machine = s.Machine
	m.memoryBytes = s.MemoryBytes
	m.caches = s.Caches
	m.facts.Salvage = m.store.Salvaging()
	m.state = m.facts.State()
	store := m.store // shutdown clears the field
	m.quota = disk.NewQuota(m.Config().QuotaBytes, func() int64 { total, _ := store.Size(); return total }, m.Log)
	return nil
}

func (m *member) checkCluster() error {
	cluster, err := m.machine.Cluster()
	if err != nil {
		return err
	}
	if cluster != 0 && cluster != m.Dir.ClusterID() {
		return settings.Refusef("data directory %s: member.json names cluster %s, "+
			"the state belongs to cluster %s: if cleatd recover was interrupted, run it again",
			m.Dir.Path(), hexid.Padded(m.Dir.ClusterID()), hexid.Padded(cluster))
	}
	return nil
}

// assemble creates the parts that need the raft log.
func (m *member) assemble() {
	v := cluster.View{
		ClusterID: m.Dir.ClusterID(),
		Self:      m.Dir.MemberID(),
		State:     m.state,
		Node:      m.node,
		Machine:   m.machine,
		Store:     m.store,
		Peers:     m.peers,
	}
	m.view = v
	m.members = membership.New(v, membership.Config{
		Dir:          m.Dir,
		Settings:     m.Settings,
		Listeners:    m.Listeners,
		NewestFormat: m.NewestFormat,
		Departure:    m.departure,
		Incarnations: m.incarnations,
		Logger:       m.Log,
		// A new cluster creates its CA later.
		Revoke: func(ctx context.Context, id uint64) error { return m.pki.RevokeMember(ctx, id) },
		Retire: func(ctx context.Context, id uint64) (bool, error) { return m.repairs.Retire(ctx, id) },

		InRepair:        func() []state.Member { return repair.Absent(m.machine) },
		CopiesAreIntact: func(ctx context.Context) bool { return m.repairs.CopiesAreIntact(ctx) },
		TurnHolder:      func() uint64 { return maintenance.Holder(m.machine) },
	})
	m.exchange = incarnation.NewExchange(v, m.incarnations, m.Dir, m.Fail, m.Log)
	m.detector = splitbrain.New(v, splitbrain.Config{
		Dir:          m.Dir,
		Settings:     m.Settings,
		Listeners:    m.Listeners,
		Incarnations: m.incarnations,
		Members:      m.members,
		Fail:         m.Fail,
		Logger:       m.Log,
		Yield: func() {
			// A join may finish meanwhile.
			m.RequestRestart(process.Restart{Reason: "yielding to a recovered cluster", Prepare: m.ReopenDataDir})
		},
	})
	m.guard = disk.NewGuard(v, m.Reserve, m.quota, m.steps.DiskPoll, m.Log)
	m.keeper = newLeaseKeeper(v, m.guard, m.steps.LeaseCheckpoint, m.Registry, m.Log)
	m.clock, m.activity = clock{v, m.Log}, &activity{View: v}
	m.divergence = divergence.New(v, m.Settings, m.steps.SliceCost, m.Registry, m.Log)
	m.backups = backups.New(v, m.Dir.Path(), m.Reserve, m.Settings, m.Log)
	m.scrub = scrub.New(v, m.Settings, m.Registry, m.Log)
}

func (m *member) startClusterTasks(run context.Context) error {
	m.hub = watch.NewHub(m.store, watch.Options{
		Logger:       m.Log,
		Registerer:   m.Registry,
		PendingBytes: m.steps.PendingBytes,
	})
	m.Supervise(run, "watch", m.hub.Run)
	m.Supervise(run, "liveness", func(ctx context.Context) error { return m.liveness.run(ctx, m.applyProgress) })
	m.Supervise(run, "status", func(ctx context.Context) error { return m.Systemd.ReportStatus(ctx, m.statusText) })
	m.Supervise(run, "check of advertised names", m.checkAdvertised)
	if !m.state.Replicates() {
		return nil
	}
	m.Supervise(run, "incarnations", m.exchange.Run) // early: until then this member does not vote
	m.Supervise(run, "check for unknown members", func(ctx context.Context) error {
		return m.exchange.CheckStrangers(ctx, m.detector.NoteCopy)
	})
	m.Supervise(run, "disk space check", m.guard.WatchDisks)
	m.Supervise(run, "scrub", m.scrub.Run)
	m.Supervise(run, "scrub for repairs", m.scrub.Serve)
	m.Supervise(run, "quota check", m.guard.WatchQuota)
	m.Supervise(run, "compaction", func(ctx context.Context) error {
		return compaction.Run(ctx, m.view, m.Settings, m.Log)
	})
	m.Supervise(run, "join", m.members.RequestMembership)
	m.Supervise(run, "removal receipts", m.members.VoidReceipts)
	m.Supervise(run, "token expiry", m.machine.Tokens().Run)
	m.Supervise(run, "member registration", m.members.KeepRegistered)
	m.Supervise(run, "leader tasks", func(ctx context.Context) error { return m.node.RunAsLeader(ctx, m.lead) })
	return nil
}

// owner returns this member as the owner of its data directory. It has the certificates only once
// they are open.
func (m *member) owner() handover.Member {
	return handover.Member{Process: m.Process, View: m.view, Authority: m.pki}
}

// startOutwardTasks starts the tasks that reach beyond the cluster. A member that yields
// to another one must not run them.
func (m *member) startOutwardTasks(run context.Context) error {
	if m.state.Replicates() {
		m.Supervise(run, "backup recipients", m.backups.RunAgreement)
		m.Supervise(run, "backups", func(ctx context.Context) error { return m.backups.Run(ctx, m.Registry) })
		m.Supervise(run, "continuous backup", func(ctx context.Context) error {
			return m.backups.RunContinuous(ctx, m.Registry)
		})
		m.Supervise(run, "search for foreign backups", m.backups.RunSurveys)
		m.Supervise(run, "search for other clusters", func(ctx context.Context) error {
			return m.detector.Run(ctx, m.pki)
		})
		m.Supervise(run, "repair", m.repairs.Run)
		m.Supervise(run, "addresses for a repair", m.repairs.KeepPeersNoted)
		m.Supervise(run, "kept data", m.members.DeleteReplaced) // it needs m.repairs
		m.Supervise(run, "data kept by a repair", m.repairs.DeleteKept)
		m.Supervise(run, "maintenance turn", m.turns.Run)
	}
	return nil
}

// Advisor also knows whether the running member has peers.
func (m *member) Advisor() diagnosis.Advisor {
	a := m.Process.Advisor()
	a.Standing = func() diagnosis.Standing {
		switch {
		case m.node == nil:
			return m.Standing()
		case m.HasPeers(m.node):
			return diagnosis.InCluster
		}
		return diagnosis.Alone
	}
	return a
}

// shutdown reverses start. A second call does nothing.
func (m *member) shutdown(ctx context.Context) (err error) {
	if m.stopped {
		return nil
	}
	m.stopped = true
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
	m.StopTasks() // before the node, because leader tasks may still propose
	if m.node != nil {
		if err := m.node.Shutdown(ctx); err != nil {
			// The node and the handlers of other members' calls may still run, so the store stays
			// open and the fields stay set. The next start finds the data as after a kill.
			return err
		}
	}
	if m.store != nil {
		err = m.store.Close()
	}
	m.server, m.ca, m.node, m.store, m.pki, m.peers = nil, nil, nil, nil, nil, nil
	return err
}
