// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/watch"
)

// member is one run of a member, from start to shutdown. It only assembles its parts, and orders
// their start and stop. No part refers to it.
type member struct {
	*tasks
	facts      lifecycle.Facts
	corruption string // what an earlier run has found, if this one starts nevertheless
	stopped    bool   // shutdown was called

	liveness  *liveness
	addresses *addressCheck
	clients   *clientReports

	// The steps of start set these, in this order except for the certificates of a new cluster.
	// Each is nil until then. Tasks read only the fields that were set before they were started.
	storage      *storage
	certificates *certificates
	consensus    *consensus
	services     *services
	local        *localAccess
	activity     *activity
	admin        *administration
	peerServer   *peerServer
	hub          *watch.Hub
	frontend     *frontend
	reloader     *reloader

	// Parts get these before they are set.
	view      late[cluster.View]    // for the certificates, which open before the raft log
	handler   late[requestHandler]  // for the node, which opens before the services
	authority late[*pki.Authority]  // for the services, which run before a new cluster has its CA
	repairs   late[*repair.Service] // for the services, on which it depends in turn
}

func newMember(t *tasks, facts lifecycle.Facts) *member {
	return &member{
		tasks:     t,
		facts:     facts,
		liveness:  new(liveness),
		addresses: newAddressCheck(t.Process),
		clients:   new(clientReports),
	}
}

// start runs the member on the data directory, which is open. Its tasks get the context run,
// which outlasts ctx. A step may refuse the start; package lifecycle lists the reasons.
func (m *member) start(ctx, run context.Context) error {
	return runSteps(m.Process, m.Advisor, []step{
		{"derive the address", func() error { return m.Joiner.DeriveHost(ctx) }},
		{"open the network listeners", func() error { return m.openNetworkListeners(ctx) }},
		{"check the data directory", func() error { return m.Advisor().Refusal(m.facts) }},
		{"open the store", m.openState}, // before the log, which replays into it
		{"check the cluster ID", func() error { return m.storage.checkCluster() }},
		{"load the certificates", m.openExistingCertificates}, // before other members connect
		{"open the raft log", m.openRaft},
		{"read the rules for local users", m.openLocalAccess},
		{"connect to the other members", m.openExistingPeers}, // an election needs them
		{"register metrics", m.registerMetrics},
		// Before this member can lead:
		{"start background tasks", func() error { return m.startClusterTasks(run) }},
		// Before the CA, whose keys are replicated:
		{"form the cluster", func() error { return m.CancelOnFatal(ctx, m.formCluster) }},
		{"prepare the second site", func() error { return m.CancelOnFatal(ctx, m.consensus.awaitSource) }},
		{"create the certificates", func() error { return m.CancelOnFatal(ctx, m.createCertificates) }},
		{"accept other members", m.acceptPeers},
		{"look for other restored members", func() error {
			return checkSiblings(ctx, run, m.tasks, m.facts, m.services.detector)
		}},
		{"start background tasks", func() error { return m.startOutwardTasks(run) }},
		{"start tracing", func() error { return m.openTracing(run) }},
		{"serve requests", func() error { return m.serve(run) }}, // last: requests need all of the above
	})
}

// openState opens the store. Only then is it known whether the member salvages.
func (m *member) openState() (err error) {
	m.storage, err = openStorage(m.Process, m.Registry)
	if err != nil {
		return err
	}
	m.facts.Salvage = m.storage.store.Salvaging()
	return nil
}

// openExistingCertificates opens the certificates of a member that has some. It
// needs no leader: the other members may be waiting for this one to form a
// quorum.
func (m *member) openExistingCertificates() error {
	if _, err := os.Stat(filepath.Join(m.PKIDir(), "ca.json")); err != nil {
		return nil // no earlier start has created or loaded the CA
	}
	return m.openCertificates(context.Background(), true)
}

// createCertificates creates the CA and the first certificates of a new cluster.
func (m *member) createCertificates(ctx context.Context) error {
	if m.certificates != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cluster.StartTimeout)
	defer cancel()
	return m.openCertificates(ctx, false)
}

func (m *member) openCertificates(ctx context.Context, offline bool) (err error) {
	m.certificates, err = openCertificates(ctx, m.Tasks, m.storage.machine, &m.view, offline)
	if err != nil {
		return err
	}
	m.authority.set(m.certificates.authority)
	return nil
}

// openRaft opens the raft log, and creates the parts that need it.
func (m *member) openRaft() (err error) {
	m.consensus = newConsensus(m.tasks, m.facts.State(), m.storage)
	if err := m.consensus.open(&m.handler); err != nil {
		return err
	}
	m.view.set(m.consensus.view())
	m.services = newServices(m.tasks, m.consensus, m.storage.quota, &m.authority, &m.repairs)
	m.handler.set(m.services.handleRequest)
	m.activity = newActivity(m.view.get(), &m.clients.server)
	if err := m.Dir.NoteStart(); err != nil && !datadir.IsDiskFull(err) {
		return err
	}
	m.corruption, err = m.Dir.ResumeDespiteRepair() // before this member connects to others
	if err != nil {
		return err
	}
	return m.consensus.checkSuperseded(m.facts)
}

func (m *member) openLocalAccess() (err error) {
	m.local, err = openLocalAccess(m.tasks, m.view.get())
	return err
}

// openExistingPeers opens the peer listener of a member that is not alone.
func (m *member) openExistingPeers() error {
	// The ledger has the CA, but a read of it needs the other members.
	if m.certificates == nil && m.view.get().HasOtherVoters() {
		return settings.Refusef("%s is missing, and this member cannot connect to the others without it: "+
			"run cleatctl member remove and cleatctl invite on another member, "+
			"and cleatd join with the printed arguments here",
			filepath.Join(m.PKIDir(), "ca.json"))
	}
	if m.certificates != nil && m.HasPeers(m.consensus.node) {
		m.openPeers()
	}
	return nil
}

// acceptPeers opens the peer listener if openExistingPeers has not.
func (m *member) acceptPeers() error {
	if m.peerServer == nil {
		m.openPeers()
	}
	return nil
}

// openPeers creates the parts that other members call, and then starts the peer listener.
func (m *member) openPeers() {
	v, s := m.view.get(), m.services
	repairs := repair.New(v, repair.Config{
		Dir:          m.Dir,
		Settings:     m.Settings,
		Members:      s.members,
		Incarnations: m.consensus.incarnations,
		Authority:    m.certificates.authority,
		Ledger:       m.certificates.ledger,
		Scrubber:     s.scrub,
		Recorded:     m.corruption,
		Compared:     s.divergence.Included,
		Registerer:   m.Registry,
		Logger:       m.Log,
		LacksSpace:   func() bool { return v.Node.LacksSpace() || !s.guard.HasSpace() },
	})
	m.repairs.set(repairs)
	m.admin = newAdministration(m.tasks, m.consensus, m.certificates, s, repairs, &noticeSources{
		local:     m.local,
		facts:     m.facts,
		machine:   v.Machine,
		port:      m.certificates.port,
		addresses: m.addresses,
		guard:     s.guard,
		backups:   s.backups,
		clients:   m.clients,
	})
	m.peerServer = newPeerServer(m.Process, m.consensus, m.certificates.authority, s, m.admin.server)
	m.peerServer.start(m.activity, repairs)
}

func (m *member) registerMetrics() error {
	return m.Registry.Register(newMemberMetrics(m.Process, m.version, m.consensus, m.services))
}

func (m *member) startClusterTasks(run context.Context) error {
	m.hub = watch.NewHub(m.storage.store, watch.Options{
		Logger:       m.Log,
		Registerer:   m.Registry,
		PendingBytes: m.steps.PendingBytes,
	})
	m.Supervise(run, "watch", m.hub.Run)
	m.Supervise(run, "liveness", func(ctx context.Context) error { return m.liveness.run(ctx, m.applyProgress) })
	m.Supervise(run, "status", func(ctx context.Context) error { return m.Systemd.ReportStatus(ctx, m.statusText) })
	m.Supervise(run, "check of advertised names", m.addresses.run)
	if m.facts.State().Replicates() {
		m.services.startClusterTasks(run)
	}
	return nil
}

func (m *member) formCluster(ctx context.Context) error {
	return m.consensus.formCluster(ctx, m.services.members)
}

func (m *member) startOutwardTasks(run context.Context) error {
	if m.facts.State().Replicates() {
		m.services.startOutwardTasks(run, m.certificates.authority)
		m.Supervise(run, "maintenance turn", m.admin.turns.Run)
	}
	return nil
}

// openTracing creates the frontend, and starts its tracing.
func (m *member) openTracing(run context.Context) error {
	m.frontend = newFrontend(frontendParts{
		tasks:        m.tasks,
		facts:        m.facts,
		view:         m.view.get(),
		storage:      m.storage,
		certificates: m.certificates,
		services:     m.services,
		admin:        m.admin,
		local:        m.local,
		activity:     m.activity,
		hub:          m.hub,
		liveness:     m.liveness,
		clients:      m.clients,
	})
	return m.frontend.openTracing(run)
}

func (m *member) serve(run context.Context) error {
	m.reloader = newReloader(m.tasks, m.view.get(), m.storage, m.certificates, m.frontend)
	return m.frontend.serve(run)
}

func (m *member) statusText() string {
	return memberStatusText(m.Process, m.facts, m.view.get(), m.services.guard)
}

func (m *member) applyProgress() cluster.Progress {
	return cluster.ProgressOf(m.consensus.node, m.storage.machine)
}

func (m *member) reload(next settings.Config) process.ReloadResult { return m.reloader.reload(next) }

// Advisor also knows whether the running member has peers.
func (m *member) Advisor() process.Advisor {
	if m.consensus == nil {
		return m.Process.Advisor()
	}
	return m.consensus.advisor()
}

// shutdown reverses start. A second call does nothing.
func (m *member) shutdown(ctx context.Context) error {
	if m.stopped {
		return nil
	}
	m.stopped = true
	hasNode := m.consensus != nil && m.consensus.node != nil
	if hasNode { // first: clients continue at the new leader
		transfer, cancel := context.WithTimeout(ctx, m.stopTimeout/2)
		m.consensus.node.StepDown(transfer)
		cancel()
	}
	if m.services != nil {
		defer context.AfterFunc(ctx, m.services.members.CancelRemovals)()
	}
	if m.frontend != nil {
		m.frontend.shutdown(ctx)
	}
	m.StopTasks() // before the node, because leader tasks may still propose
	if hasNode {
		if err := m.consensus.node.Shutdown(ctx); err != nil {
			// The node and the handlers of other members' calls may still run, so the store stays
			// open. The next start finds the data as after a kill.
			return err
		}
	}
	if m.storage == nil {
		return nil
	}
	return m.storage.close()
}
