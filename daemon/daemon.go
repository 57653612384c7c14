// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	adminserver "github.com/cleatd/cleat/admin/server"
	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/internal/systemd"
	"github.com/cleatd/cleat/daemon/internal/tracing"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/probe"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/peer"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/ca"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
	"github.com/cleatd/cleat/watch"
)

// ErrConfig marks an error that only the administrator can fix: in the settings, or
// in the data directory. cleatd exits with code 2 on it.
var ErrConfig = settings.ErrConfig

// defaultStopTimeout bounds an orderly stop. What takes longer is abandoned.
const defaultStopTimeout = 2 * time.Second

// startTimeout bounds the steps of a start that wait for a quorum.
const startTimeout = 30 * time.Second

// Options is the configuration of a Daemon.
type Options struct {
	Config  settings.Config
	Reload  func() (settings.Config, error) // reads the settings again; nil: a reload changes none
	Level   *slog.LevelVar                  // the level of Logger, which a reload changes
	Logger  *slog.Logger
	Version string
	Probe   probe.Probe // for the simulator only
	Steps   probe.Steps // for the simulator only

	newestFormat uint32        // zero: state.Format
	stopTimeout  time.Duration // zero: defaultStopTimeout
	faults       faults
}

// faults lets tests inject faults into the disk, and ignore a removal.
type faults struct {
	state         vfs.FS
	kv            func(*kv.Options)
	raft          func(*raft.Config)
	diskSpace     func(path string) (free, total int64, err error)
	ignoreRemoval bool
}

// Daemon is one running member, or the agent of a machine without a member.
type Daemon struct {
	settings      *live.Settings
	loadConfig    func() (settings.Config, error)
	level         *slog.LevelVar
	log           *slog.Logger
	version       string
	newestFormat  uint32 // of the replicated data, that this version reads
	stopTimeout   time.Duration
	faults        faults
	probe         probe.Probe // nil outside the simulator
	steps         probe.Steps
	startProgress systemd.StartProgress
	goMemLimit    int64  // GOMEMLIMIT
	memoryBytes   int64  // limit of this member; used only by Open and Run
	superseded    string // the text of datadir.SupersededNote; the member then connects to no other
	salvagingLog  bool   // set while openRaftForSalvage runs; nothing else applies entries then

	registry     *prometheus.Registry
	dir          *datadir.Dir
	disk         *diskReserve
	disks        *clusterDisks
	quota        *quota
	listeners    *listen.Set
	store        *kv.Store
	machine      *state.Machine
	node         *raft.Node
	hub          *watch.Hub
	keeper       *lease.Keeper
	peers        *peer.Transport // nil: no peer listener
	incarnations *incarnations
	others       *otherClusters
	pki          *pki.Authority
	corruption   *corruptionMetrics
	adminServer  *adminserver.Server
	server       *api.Server
	accessLog    *accesslog.Log // nil: none
	ca           *ca.Server
	passwords    *auth.Passwords
	tracing      *tracing.Provider
	agent        *agent.Agent // nil: this is a member

	fatal        chan error      // the first error that stops the member
	joinLock     sync.Mutex      // held while this machine joins another cluster or logs in
	snapshotSlot chan struct{}   // full while a snapshot is made
	raisingAlarm atomic.Bool     // a refused write is raising the NOSPACE alarm
	removalLock  sync.Mutex      // held by the leader while it removes a member
	removalCalls sync.RWMutex    // read-locked by calls that remove a member
	wasRemoved   atomic.Bool     // the cluster removed this member
	afterRemoval context.Context // ends a little later, and with it the calls that remove a member
	endRemovals  context.CancelFunc
	restarts     chan restart // at most one pending restart

	sighup         chan os.Signal
	reloadRequests chan chan<- reloadResult
	opened         chan openedListener           // listeners that a reload has opened
	reloadError    atomic.Pointer[string]        // of the last reload; nil: it succeeded
	backupMetrics  atomic.Pointer[backupMetrics] // nil until backups run
	backupFailure  atomic.Pointer[string]        // of the last backup; nil: it succeeded

	stopTasks context.CancelFunc // cancels all tasks
	tasks     sync.WaitGroup     // background tasks, see supervise
}

// Open starts a member. When it returns, the member is part of its cluster and
// serves requests. If a step fails, Open closes what the steps before it have
// opened. Errors that the administrator can fix wrap ErrConfig.
func Open(ctx context.Context, o Options) (*Daemon, error) {
	d := newDaemon(o)
	signal.Notify(d.sighup, syscall.SIGHUP) // now, because an unhandled SIGHUP ends the process
	endReport := d.startProgress.Report(o.Logger, false)
	err := d.runSteps([]step{
		{"open the data directory", d.openDataDir}, // first: its lock protects everything below
		{"open the Unix socket", d.openListeners},  // early: clients wait instead of being refused
		{"log in as an agent", func() error { return d.logInFromCredential(ctx) }},
		{"join a cluster", func() error { return d.joinAtStart(ctx) }},
	})
	if err == nil {
		err = d.startOrJoin(ctx)
	}
	endReport() // or its last report could replace the reason below
	if err != nil {
		d.notifyStopping(ctx, err)
		d.closeFailedStart()
		return nil, err
	}
	return d, nil
}

func newDaemon(o Options) *Daemon {
	d := &Daemon{
		settings: live.New(o.Config), loadConfig: o.Reload, level: o.Level, log: o.Logger, version: o.Version,
		newestFormat: cmp.Or(o.newestFormat, state.Format), stopTimeout: cmp.Or(o.stopTimeout, defaultStopTimeout), faults: o.faults, probe: o.Probe, steps: o.Steps,
		stopTasks: func() {},
		fatal:     make(chan error, 1), restarts: make(chan restart, 1), snapshotSlot: make(chan struct{}, 1),
		sighup: make(chan os.Signal, 1), reloadRequests: make(chan chan<- reloadResult), opened: make(chan openedListener),
		goMemLimit: debug.SetMemoryLimit(-1),
	}
	if o.Probe != nil {
		d.newestFormat = cmp.Or(o.Probe.NewestFormat(), d.newestFormat)
	}
	d.afterRemoval, d.endRemovals = context.WithCancel(context.Background())
	return d
}

// config returns the active settings, which the caller must not change.
func (d *Daemon) config() *settings.Config { return d.settings.Config() }

type step struct {
	name string
	do   func() error
}

func (d *Daemon) runSteps(steps []step) error {
	for _, s := range steps {
		d.startProgress.SetStep(s.name)
		if err := s.do(); err != nil {
			return d.advisor().OnFullDisk(fmt.Errorf("%s: %w", s.name, d.advisor().OnContent(err)))
		}
	}
	return nil
}

// start runs the member, or the agent, on the data directory, which is open. If
// mayServe is not nil, it is called before anybody can connect to a member that is alone.
func (d *Daemon) start(ctx context.Context, mayServe func() error) error {
	d.registry = prometheus.NewRegistry()
	d.registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	run, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.stopTasks = stop
	d.supervise(run, "unused memory", memory.ReturnUnused)
	if d.dir.IsAgent() {
		return d.startAgent(run)
	}
	d.corruption, d.others = newCorruptionMetrics(d.registry), new(otherClusters)
	d.disks = newClusterDisks()
	err := d.runSteps([]step{
		{"open the network listeners", d.openNetworkListeners},
		{"check the data directory", d.checkDataDir},
		{"open the store", d.openState}, // before the log, which replays into it
		{"check the cluster ID", d.checkCluster},
		{"load the certificates", d.openExistingCertificates}, // before other members connect
		{"open the raft log", d.openRaft},
		{"connect to the other members", d.openExistingPeers}, // an election needs them
		{"register metrics", d.registerMetrics},
		{"start background tasks", func() error { return d.startTasks(run) }}, // before this member can lead
		{"form the cluster", func() error { return d.formCluster(ctx) }},      // before the CA, whose keys are replicated
		{"create the certificates", func() error { return d.openCertificates(ctx) }},
	})
	if err == nil && mayServe != nil {
		err = mayServe()
	}
	if err != nil {
		return err
	}
	return d.runSteps([]step{
		{"accept other members", d.acceptPeers},
		{"start background tasks", func() error { return d.startOutwardTasks(run) }},
		{"start tracing", func() error { return d.openTracing(run) }},
		{"serve requests", func() error { return d.serve(run) }}, // last: requests need all of the above
	})
}

func (d *Daemon) openDataDir() error {
	err := datadir.CheckForeignFiles(d.config())
	if err != nil {
		return err
	}
	if d.dir, err = datadir.Open(d.config().DataDir, d.config().RaftLog); err != nil {
		return err
	}
	if d.disk, err = openDiskReserve(d.dir.Path(), d.config().ReserveBytes, d.faults.diskSpace, d.log); err != nil {
		return err
	}
	if d.dir.Created() {
		d.log.Info("data directory created", "path", d.dir.Path(),
			"cluster", hexid.Padded(d.dir.ClusterID()), "member", hexid.Padded(d.dir.MemberID()))
	}
	return nil
}

// checkDataDir reads the notes that decide how the member starts.
func (d *Daemon) checkDataDir() (err error) {
	if err := d.dir.CheckLogPresent(); err != nil {
		return fmt.Errorf("%w: %w", raft.ErrDamaged, err)
	}
	d.superseded, _, err = d.dir.ReadNote(datadir.SupersededNote)
	return err
}

func (d *Daemon) openState() error {
	d.memoryBytes = d.memoryLimit(d.config().MemoryBytes)
	o := kv.Options{
		Dir: filepath.Join(d.dir.Path(), "state"), FS: d.faults.state, Space: d.initialStoreSpace(),
		CacheBytes: memory.CacheBytes(d.memoryBytes), RecordCacheBytes: memory.RecordCacheBytes(d.memoryBytes),
		Logger: d.log, Registerer: d.registry, Fatal: d.fail,
	}
	if _, total, err := diskSpace(d.dir.Path()); err == nil {
		o.TableBytes = tableBytes(total)
	}
	if d.faults.kv != nil {
		d.faults.kv(&o)
	}
	if d.probe != nil {
		d.probe.ConfigureStore(&o)
	}
	var err error
	if d.store, err = kv.Open(o); err != nil {
		return d.advisor().OnDataDir(err)
	}
	if err := state.CheckFormat(d.store, d.newestFormat); err != nil {
		return d.advisor().OnDataDir(err)
	}
	d.quota = newQuota(d.config().QuotaBytes, func() int64 { total, _ := d.store.Size(); return total }, d.log)
	leases, err := lease.Load(state.LeaseReader(d.store), d.registry)
	if err != nil {
		return err
	}
	tokens := auth.NewTokens(d.config().TokenTTL())
	d.machine = state.New(state.Config{
		Store: d.store, Leases: leases, Tokens: tokens, MaxFormat: d.newestFormat, Logger: d.log, Fatal: d.failMachine,
	})
	d.startProgress.Follow(d.machine)
	d.keeper = lease.NewKeeper(leases, lease.KeeperOptions{
		ConfirmLeadership: d.confirmLeadership, Expire: d.proposeExpiry, Checkpoint: d.proposeCheckpoint, Logger: d.log, Registerer: d.registry,
		CheckpointInterval: d.steps.LeaseCheckpoint,
	})
	return nil
}

func (d *Daemon) checkCluster() error {
	cluster, err := d.machine.Cluster()
	if err != nil {
		return err
	}
	if cluster != 0 && cluster != d.dir.ClusterID() {
		return fmt.Errorf("%w: data directory %s: member.json names cluster %s, the state belongs to cluster %s: "+
			"if cleatd recover was interrupted, run it again",
			ErrConfig, d.dir.Path(), hexid.Padded(d.dir.ClusterID()), hexid.Padded(cluster))
	}
	return nil
}

// startTasks starts the background tasks, those of the leader included.
func (d *Daemon) startTasks(run context.Context) error {
	d.hub = watch.NewHub(d.store, watch.Options{Logger: d.log, Registerer: d.registry, PendingBytes: d.steps.PendingBytes})
	d.supervise(run, "watch", d.hub.Run)
	d.supervise(run, "status", func(ctx context.Context) error { return systemd.ReportStatus(ctx, d.log, d.statusText) })
	if d.store.Salvaging() || d.superseded != "" {
		return nil
	}
	d.supervise(run, "incarnations", d.identify) // early: until then this member does not vote
	d.supervise(run, "check for unknown members", d.checkStrangers)
	d.supervise(run, "disk space check", d.watchDisks)
	d.supervise(run, "quota check", d.watchQuota)
	d.supervise(run, "compaction", d.runCompactor)
	d.supervise(run, "join", d.requestMembership)
	d.supervise(run, "kept data", d.deleteReplaced)
	d.supervise(run, "token expiry", d.machine.Tokens().Run)
	d.supervise(run, "member registration", d.keepRegistered)
	d.supervise(run, "leader tasks", func(ctx context.Context) error { return d.node.RunAsLeader(ctx, d.lead) })
	return nil
}

// startOutwardTasks starts the tasks that reach beyond the cluster. A member that joins
// another one instead of serving must not run them.
func (d *Daemon) startOutwardTasks(run context.Context) error {
	if !d.store.Salvaging() && d.superseded == "" {
		d.supervise(run, "backups", d.runBackups)
		d.supervise(run, "search for other clusters", d.watchOtherClusters)
	}
	return nil
}

// supervise runs a task until run ends. If the task fails before that, the
// member stops. ErrStopped is ignored, because raft reports the cause to fail
// itself.
func (d *Daemon) supervise(run context.Context, name string, task func(context.Context) error) {
	d.tasks.Go(func() {
		if err := task(run); err != nil && run.Err() == nil && !errors.Is(err, raft.ErrStopped) {
			d.fail(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// formCluster stores the cluster ID in a new cluster. With other members it does
// nothing, because they may be down and there may be no leader to wait for.
func (d *Daemon) formCluster(ctx context.Context) error {
	if d.hasPeers() || d.store.Salvaging() {
		return nil
	}
	ctx, cancel := d.withApplyTimeout(ctx)
	defer cancel()
	if err := d.awaitLeader(ctx); err != nil {
		return err
	}
	if cluster, err := d.machine.Cluster(); err != nil || cluster != 0 {
		return err
	}
	if _, err := cluster.Committed(d.node.Propose(ctx, state.FormCommand(d.dir.ClusterID()))); err != nil {
		return err
	}
	return d.register(ctx)
}

// hasPeers reports whether the cluster has other members, or will have once this
// one has joined.
func (d *Daemon) hasPeers() bool {
	members := d.node.Members()
	other := slices.ContainsFunc(members, func(m raft.Member) bool { return m.ID != d.dir.MemberID() }) // this one may be removed
	return other || len(members) == 0 && d.dir.Joined() != nil
}

// withApplyTimeout returns a context that ends when nothing has been applied for
// startTimeout. A fixed timeout would fail the start of a member with a long log
// or a large entry.
func (d *Daemon) withApplyTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		applied := func() [2]uint64 { return [2]uint64{d.machine.AppliedIndex(), d.machine.ApplySteps()} }
		for last := applied(); ; {
			select {
			case <-ctx.Done():
				return
			case <-time.After(startTimeout):
			}
			now := applied()
			if now == last {
				cancel(fmt.Errorf("no entry was applied for %v: %w", startTimeout, context.DeadlineExceeded))
			}
			last = now
		}
	})
	return ctx, func() {
		cancel(nil)
		watching.Wait()
	}
}

// memoryLimit returns how much memory the process may use, and tells the garbage collector.
func (d *Daemon) memoryLimit(setting int64) int64 {
	setGoLimit := debug.SetMemoryLimit
	if d.probe != nil { // all simulated machines share one runtime
		setGoLimit = func(int64) int64 { return d.goMemLimit }
	}
	return memory.Limit(setting, d.goMemLimit, setGoLimit, d.log)
}

func (d *Daemon) openListeners() (err error) {
	d.listeners, err = listen.Open(d.config().Socket, func() string { return d.advertisedWith(d.config()) })
	return err
}

func (d *Daemon) openNetworkListeners() error {
	return d.listeners.Apply(listen.MemberAddresses(d.config(), d.advertisedWith(d.config())))
}

// advertisedWith returns the host at which others reach this member, "" if none is known.
func (d *Daemon) advertisedWith(c *settings.Config) string {
	return cmp.Or(c.Advertise, d.dir.Advertise())
}

// advisor explains errors with what is known at this moment.
func (d *Daemon) advisor() diagnosis.Advisor {
	return diagnosis.Advisor{Path: d.config().DataDir, Dir: d.dir, Standing: d.standing}
}

func (d *Daemon) standing() diagnosis.Standing {
	switch {
	case d.node != nil && d.hasPeers():
		return diagnosis.InCluster
	case d.node != nil, d.listeners != nil && d.listeners.PeerAddress() == "" && d.dir.Joined() == nil:
		return diagnosis.Alone
	}
	return diagnosis.Unknown
}
