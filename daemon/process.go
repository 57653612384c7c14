// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/disk"
	"github.com/cleatd/cleat/daemon/internal/join"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/live"
	"github.com/cleatd/cleat/daemon/internal/logqueue"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/daemon/internal/systemd"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/state"
)

// process is what outlives a restart within Run. The member and the agent share it.
type process struct {
	settings     *live.Settings
	level        *slog.LevelVar
	log          *slog.Logger
	logs         *logqueue.Handler // that of log; nil in a recovery or a restore
	systemd      systemd.Notifier
	embedded     bool
	trial        []net.Addr // see Options
	version      string
	newestFormat uint32 // of the replicated data, that this version reads
	stopTimeout  time.Duration
	closeTimeout time.Duration
	goMemLimit   int64 // GOMEMLIMIT
	faults       faults
	probe        Probe // nil in cleatd
	steps        Steps

	// The first steps of Open set these.
	dir       *datadir.Dir
	reserve   *disk.Reserve
	listeners *listen.Set
	joiner    *join.Joiner

	startProgress systemd.StartProgress
	joinLock      sync.Mutex             // see lockOwner
	restarting    atomic.Bool            // from the request of a restart until the role has stopped
	reloadError   atomic.Pointer[string] // of the last reload; nil: it succeeded

	// Run receives from these.
	fatal          chan error   // the first error that stops the process
	restarts       chan restart // at most one pending restart
	reloadRequests chan chan<- reloadResult
}

func newProcess(o Options) *process {
	p := &process{
		settings: live.New(o.Config), level: o.Level, log: o.Logger, version: o.Version,
		systemd: systemd.Notifier{Log: o.Logger, Disabled: o.Embedded || len(o.Trial) > 0}, embedded: o.Embedded, trial: o.Trial,
		newestFormat: cmp.Or(o.newestFormat, state.Format),
		stopTimeout:  cmp.Or(o.stopTimeout, defaultStopTimeout), closeTimeout: cmp.Or(o.closeTimeout, defaultCloseTimeout),
		goMemLimit: debug.SetMemoryLimit(-1), faults: o.faults, probe: o.Probe, steps: o.Steps,
		fatal: make(chan error, 1), restarts: make(chan restart, 1), reloadRequests: make(chan chan<- reloadResult),
	}
	if o.Probe != nil {
		p.newestFormat = cmp.Or(o.Probe.NewestFormat(), p.newestFormat)
	}
	return p
}

// config returns the active settings, which the caller must not change.
func (p *process) config() *settings.Config { return p.settings.Config() }

func (p *process) isTrial() bool { return len(p.trial) > 0 }

// ignoresSystemd reports whether systemd's variables, if any, are meant for another program.
func (p *process) ignoresSystemd() bool { return p.embedded || p.isTrial() }

type step struct {
	name string
	do   func() error
}

func (p *process) runSteps(advisor func() diagnosis.Advisor, steps []step) error {
	for _, s := range steps {
		p.startProgress.SetStep(s.name)
		if err := s.do(); err != nil {
			return advisor().OnFullDisk(fmt.Errorf("%s: %w", s.name, advisor().OnContent(err)))
		}
	}
	return nil
}

func (p *process) openDataDir() error {
	err := datadir.CheckForeignFiles(p.config())
	if err == nil && p.isTrial() {
		err = datadir.CheckTrial(p.config().DataDir) // before Open changes anything
	}
	if err != nil {
		return err
	}
	p.dir, err = datadir.Open(p.config().DataDir, p.config().RaftLog)
	if err != nil {
		return err
	}
	if err := p.dir.NoteTrial(p.isTrial()); err != nil {
		return err
	}
	p.reserve, err = disk.OpenReserve(p.dir.Path(), p.config().ReserveBytes, p.faults.diskSpace, p.log)
	if err != nil {
		return err
	}
	if p.dir.Created() {
		p.log.Info("data directory created", "path", p.dir.Path(),
			"cluster", hexid.Padded(p.dir.ClusterID()), "member", hexid.Padded(p.dir.MemberID()))
	}
	return nil
}

func (p *process) openListeners() (err error) {
	switch socket := p.config().Socket; {
	case p.isTrial():
		p.listeners, err = listen.OpenPlaintext(socket, p.trial, p.log)
	case p.embedded:
		p.listeners, err = listen.OpenPrivate(socket, p.advertised, p.log)
	default:
		p.listeners, err = listen.Open(socket, p.advertised, p.log)
	}
	p.joiner = join.New(p.dir, p.reserve, p.settings, p.listeners, &p.startProgress, p.newestFormat, p.log)
	return err
}

func (p *process) advertised() listen.Advertised {
	c := p.config()
	host, port := c.AdvertisedClient()
	return listen.Advertised{Host: p.advertisedWith(c), ClientHost: host, ClientPort: port}
}

// advertisedWith returns the host at which others reach this member, "" if none is known.
func (p *process) advertisedWith(c *settings.Config) string {
	return cmp.Or(c.Advertise, p.dir.Advertise())
}

func (p *process) pkiDir() string { return filepath.Join(p.dir.Path(), "pki") }

// raftConfig returns what is needed to open the log without running it.
func (p *process) raftConfig() raft.Config {
	return raft.Config{Dir: filepath.Join(p.dir.Path(), "raft"), Member: p.dir.MemberID(), LogStore: p.config().RaftLog, Logger: p.log}
}

// hasPeers reports whether the cluster has other members, or will have once this
// one has joined.
func (p *process) hasPeers(node *raft.Node) bool {
	members := node.Members()
	other := slices.ContainsFunc(members, func(s raft.Member) bool { return s.ID != p.dir.MemberID() }) // this one may be removed
	return other || len(members) == 0 && p.dir.Joined() != nil
}

// memoryLimit returns how much memory the process may use, and tells the garbage collector.
func (p *process) memoryLimit(setting int64) int64 {
	limit, collector := memory.Limit(setting, p.goMemLimit, "/", p.log)
	if !p.sharesRuntime() {
		debug.SetMemoryLimit(collector) // also if there is none: a reload may have removed the setting
	}
	return limit
}

// sharesRuntime reports whether the settings of Go's runtime belong to another program.
func (p *process) sharesRuntime() bool { return p.embedded || p.probe != nil }

// advisor explains errors with what is known at this moment.
func (p *process) advisor() diagnosis.Advisor {
	return diagnosis.Advisor{Path: p.config().DataDir, Dir: p.dir, Standing: p.standing}
}

// standing tells what the files and settings show without an open raft log.
func (p *process) standing() diagnosis.Standing {
	if p.listeners != nil && p.listeners.PeerAddress() == "" && p.dir.Joined() == nil {
		return diagnosis.Alone
	}
	if p.dir == nil {
		return diagnosis.Unknown
	}
	if others, known := p.dir.ReadPeers(); known && len(others) == 0 {
		return diagnosis.Alone
	}
	return diagnosis.Unknown
}

// fail stops the member or the agent. Run returns the first error.
func (p *process) fail(err error) {
	select {
	case p.fatal <- err:
	default:
	}
}

func (p *process) takeFatal() error {
	select {
	case err := <-p.fatal:
		return err
	default:
		return nil
	}
}

// cancelOnFatal runs wait with a context that a fatal error cancels. If wait fails, it
// returns that error instead. Nothing else watches for one before Run.
func (p *process) cancelOnFatal(ctx context.Context, wait func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- wait(ctx) }()
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return cmp.Or(p.takeFatal(), err) // raft may not know the cause
	case fatal := <-p.fatal:
		cancel()
		if <-done != nil {
			return fatal
		}
		p.fail(fatal) // for Run
		return nil
	}
}

// unlessFatal runs act and returns its error, or the first fatal error. It does
// not wait for act after a fatal error, because Pebble does not return from one.
func (p *process) unlessFatal(act func() error) error {
	done := make(chan error, 1)
	go func() { done <- act() }()
	select {
	case err := <-done:
		if err == nil {
			return nil
		}
		return cmp.Or(p.takeFatal(), err)
	case err := <-p.fatal:
		return err
	}
}

// lockOwner takes joinLock for a join, a login, a logout or a recovery. It refuses while
// another one is in flight: the later restart would be dropped, or would apply to the next
// owner of the directory. A trial always refuses, because it would serve the next owner's data
// in plaintext.
func (p *process) lockOwner() error {
	if p.isTrial() {
		return errTrial
	}
	if !p.joinLock.TryLock() {
		return errJoining
	}
	var err error
	switch {
	case p.dir.ChangesOwner():
		err = errJoining
	case p.restarting.Load():
		err = errRestarting
	default:
		return nil
	}
	p.joinLock.Unlock()
	return err
}

func (p *process) requestRestart(next restart) (queued bool) {
	p.restarting.Store(true)
	select {
	case p.restarts <- next:
		return true
	default: // a restart is already pending
		return false
	}
}

func (p *process) deleteKept(name string) error {
	if !slices.Contains(p.dir.KeptNames(), name) {
		return status.Errorf(codes.NotFound, "this machine keeps no data with the name %q; cleatctl status shows what it keeps", name)
	}
	if err := p.dir.DeleteKept(name); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	p.log.Info("the data of a former member is deleted on request", "path", p.dir.KeptPath(name))
	return nil
}
