// SPDX-License-Identifier: Apache-2.0

// Package process has the part of cleatd that outlives a restart.
//
// A role is what a cleatd runs as: a member, an agent, or a machine that waits to become one. The
// data directory says which one. A restart stops the role, changes the directory, and starts the
// role that the directory names then. The operating system's process continues, and keeps the
// lock of the directory and its listeners.
//
//	Process     settings, data directory, listeners; requests to stop, restart or reload
//	├─ Tasks    the goroutines and metrics of one run of a role
//	└─ Storage  the open store of a member, a recovery or a restore
//
// The invariant: at most one change of the directory's owner is in flight; see
// [Process.LockOwner].
//
// A part that needs a stop or a restart only requests it here, and package daemon carries it
// out. So packages restore, repair and waiting use a Process without knowing
// the roles. The commands that work on a stopped member use one that runs no role.
//
// The package also has the facilities that every role needs:
//
//	diagnosis.go  the advice in the errors with which cleatd exits
//	handover.go   giving a data directory that is in use to another member or an agent
//	logqueue.go   a log that never blocks
//	memory.go     the memory limit, and the sizes of the caches
//	tracing.go    the export of traces
package process

import (
	"cmp"
	"log/slog"
	"net"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/disk"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/membership"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// Options is the configuration of a Process.
type Options struct {
	Config       settings.Config
	Logger       *slog.Logger
	NewestFormat uint32 // of the replicated data, that this version reads

	Embedded      bool       // the process belongs to another program; see daemon.Options
	Trial         []net.Addr // where a trial serves in plaintext; see daemon.Options
	SharesRuntime bool       // the settings of Go's runtime belong to another program

	// Tests and the simulator use these to inject faults. Each may be nil.
	DiskSpace      func(path string) (free, total int64, err error)
	ConfigureStore func(*kv.Options)
}

// Process is what the roles of one cleatd share.
type Process struct {
	Settings      *settings.Live
	Log           *slog.Logger
	Systemd       systemd.Notifier
	NewestFormat  uint32 // see Options
	StartProgress systemd.StartProgress

	// OpenDataDir and OpenListeners set these, before a role runs.
	Dir       *datadir.Dir
	Reserve   *disk.Reserve
	Listeners *listen.Set
	Joiner    *membership.Joiner

	// Daemon.Run receives from these. None is ever closed.
	Fatal          chan error   // the first error that stops the process; see Fail
	Restarts       chan Restart // at most one pending restart; see RequestRestart
	ReloadRequests chan chan<- ReloadResult

	options     Options
	goMemLimit  int64                  // GOMEMLIMIT
	ownerLock   sync.Mutex             // see LockOwner
	restarting  atomic.Bool            // see IsRestarting
	reloadError atomic.Pointer[string] // of the last reload; nil: it succeeded
}

// New returns a process that has opened nothing yet.
func New(o Options) *Process {
	p := &Process{
		Settings:       settings.NewLive(o.Config),
		Log:            o.Logger,
		NewestFormat:   o.NewestFormat,
		Fatal:          make(chan error, 1),
		Restarts:       make(chan Restart, 1),
		ReloadRequests: make(chan chan<- ReloadResult),
		options:        o,
		goMemLimit:     debug.SetMemoryLimit(-1), // a negative value only reads the limit
	}
	p.Systemd = systemd.Notifier{Log: o.Logger, Disabled: p.IgnoresSystemd()}
	return p
}

// OpenDataDir locks the data directory, and creates an empty one if necessary. The caller
// must close Dir unless it is nil, also after an error.
func (p *Process) OpenDataDir() error {
	err := datadir.CheckForeignFiles(p.Config())
	if err == nil && p.IsTrial() {
		err = datadir.CheckTrial(p.Config().DataDir) // before Open changes anything
	}
	if err != nil {
		return err
	}
	p.Dir, err = datadir.Open(p.Config().DataDir, p.Config().RaftLog)
	if err != nil {
		return err
	}
	if err := p.Dir.NoteTrial(p.IsTrial()); err != nil {
		return err
	}
	p.Reserve, err = disk.OpenReserve(p.Dir.Path(), p.Config().ReserveBytes, p.options.DiskSpace, p.Log)
	return err
}

// ReopenDataDir is the step of a restart that finishes a change of owner, if one is pending. The data
// of the former member moves to kept/.
func (p *Process) ReopenDataDir() error { return p.Dir.Reopen(p.Config().RaftLog) }

// OpenListeners opens the Unix socket, and the listeners of a trial. Each role opens the network
// listeners that it needs.
func (p *Process) OpenListeners() (err error) {
	socket := p.Config().Socket
	switch {
	case p.IsTrial():
		p.Listeners, err = listen.OpenPlaintext(socket, p.options.Trial, p.Log)
	case p.options.Embedded:
		p.Listeners, err = listen.OpenPrivate(socket, p.advertised, p.Log)
	default:
		p.Listeners, err = listen.Open(socket, p.advertised, p.Log)
	}
	p.Joiner = membership.NewJoiner(p.Dir, p.Reserve, p.Settings, p.Listeners, p.NewestFormat, p.Log)
	return err
}

// Config returns the active settings, which the caller must not change.
func (p *Process) Config() *settings.Config { return p.Settings.Config() }

// IsTrial reports whether the member serves clients in plaintext, under the name etcd.
func (p *Process) IsTrial() bool { return len(p.options.Trial) > 0 }

// IgnoresSystemd reports whether systemd's variables, if any, are meant for another program.
func (p *Process) IgnoresSystemd() bool { return p.options.Embedded || p.IsTrial() }

// SharesRuntime reports whether the settings of Go's runtime belong to another program.
func (p *Process) SharesRuntime() bool { return p.options.SharesRuntime }

// MemoryLimit returns how much memory the process may use, and tells the garbage collector.
func (p *Process) MemoryLimit(setting int64) int64 {
	limit, collector := MemoryLimit(setting, p.goMemLimit, "/", p.Log)
	if !p.SharesRuntime() {
		debug.SetMemoryLimit(collector) // also if there is none: a reload may have removed the setting
	}
	return limit
}

// AdvertisedWith returns the host at which others reach this member, "" if none is known.
func (p *Process) AdvertisedWith(c *settings.Config) string {
	return cmp.Or(c.Advertise, p.Dir.Advertise())
}

func (p *Process) advertised() listen.Advertised {
	c := p.Config()
	host, port := c.AdvertisedClient()
	return listen.Advertised{Host: p.AdvertisedWith(c), ClientHost: host, ClientPort: port}
}

// RaftDir returns the directory of the member's log.
func (p *Process) RaftDir() string { return filepath.Join(p.Dir.Path(), "raft") }

// RaftConfig returns what is needed to open the log without running it. It panics without
// a member.
func (p *Process) RaftConfig() raft.Config {
	return raft.Config{
		Dir:      p.RaftDir(),
		Member:   p.Dir.MemberID(),
		LogStore: p.Config().RaftLog,
		Logger:   p.Log,
	}
}

// HasPeers reports whether the cluster has other members, or will have once this one has joined.
func (p *Process) HasPeers(node *raft.Node) bool {
	members := node.Members()
	if len(members) == 0 {
		return p.Dir.Joined() != nil
	}
	// A count would not do, because this member may have been removed.
	return slices.ContainsFunc(members, func(m raft.Member) bool { return m.ID != p.Dir.MemberID() })
}

// DeleteKept deletes the data of a former member on request. Its error is a gRPC status.
func (p *Process) DeleteKept(name string) error {
	if !slices.Contains(p.Dir.KeptNames(), name) {
		return status.Errorf(codes.NotFound,
			"this machine keeps no data with the name %q; cleatctl status shows what it keeps", name)
	}
	if err := p.Dir.DeleteKept(name); err != nil {
		return status.Error(codes.FailedPrecondition, err.Error())
	}
	p.Log.Info("the data of a former member is deleted on request", "path", p.Dir.KeptPath(name))
	return nil
}
