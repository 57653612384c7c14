// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// ErrConfig marks an error that only the administrator can fix: in the settings, or
// in the data directory. cleatd exits with code 2 on it.
var ErrConfig = settings.ErrConfig

// defaultStopTimeout is how long a stop waits for requests before it cancels them.
const defaultStopTimeout = 2 * time.Second

// defaultCloseTimeout is the additional time to close the log and the store, because a client
// that does not read uses up the stop timeout.
const defaultCloseTimeout = 2 * time.Second

// embeddedStopTimeout is longer, because no exit cleans up after an embedded member.
const embeddedStopTimeout = time.Minute

// Options is the configuration of a Daemon.
type Options struct {
	Config  settings.Config
	Reload  func() (settings.Config, error) // reads the settings again; nil: a reload changes none
	Level   *slog.LevelVar                  // the level of Logger, which a reload changes
	Logger  *slog.Logger                    // Open puts a bounded queue in front of it, so it may block
	Version string
	Probe   Probe // for the simulator and cleattest only
	Steps   Steps // for the simulator only

	// InitIfEmpty founds a cluster at the start, as cleatctl init would, if the data directory is
	// empty and the settings have no token with which to join another machine. A trial always does.
	InitIfEmpty bool

	// Embedded says that the process belongs to another program, as with cleattest. The member
	// leaves its signals, umask and memory limit alone, and ignores systemd's sockets,
	// notifications and credentials. The socket's directory must exist and be private.
	Embedded bool

	// Trial, unless empty, has the addresses at which the member serves clients in plaintext
	// instead of at listen-client: Unix sockets, and TCP addresses on loopback. Such a member
	// opens only a data directory that trials alone have used, and stays in its own cluster.
	// It ignores systemd like an embedded one, and SIGHUP terminates the process.
	Trial []net.Addr

	newestFormat uint32        // zero: state.Format
	stopTimeout  time.Duration // zero: defaultStopTimeout
	closeTimeout time.Duration // zero: defaultCloseTimeout
	faults       faults
}

// faults lets tests inject faults into the disk, ignore a removal, and shorten waits.
type faults struct {
	state         vfs.FS
	kv            func(*kv.Options)
	raft          func(*raft.Config)
	diskSpace     func(path string) (free, total int64, err error)
	ignoreRemoval bool
}

// Daemon is one running cleatd: a member, an agent, or a machine that waits to become one.
type Daemon struct {
	*setup
	process    *process.Process
	role       role // nil before the first start, or if abandoned; each restart replaces it
	loadConfig func() (settings.Config, error)
	sighup     chan os.Signal

	restoreCredentials func() // set if the process ignores systemd
}

// role is a member, an agent or a waiting machine. The data directory says which one runs. A founding,
// a login or a join changes that, and the process restarts within Run.
type role interface {
	statusText() string // the line that systemctl status shows
	applyProgress() cluster.Progress
	reload(next settings.Config) process.ReloadResult
	Advisor() process.Advisor
	shutdown(context.Context) error // is idempotent, and may follow a failed start
}

// Open starts the role that the data directory names. When it returns, that role serves
// requests; a machine without a cluster then waits for one. If a step fails, Open closes what the steps before it have
// opened. Errors that the administrator can fix wrap ErrConfig.
func Open(ctx context.Context, o Options) (*Daemon, error) {
	d := newDaemon(o)
	if d.process.IgnoresSystemd() {
		d.restoreCredentials = credential.Ignore()
	} else {
		signal.Notify(d.sighup, syscall.SIGHUP) // now, because an unhandled SIGHUP terminates the process
	}
	endReport := d.process.StartProgress.Report(d.process.Systemd, false)
	listening := "open the Unix socket"
	if d.process.IsTrial() {
		listening = "open the listeners"
	}
	err := runSteps(d.process, d.process.Advisor, []step{
		{"open the data directory", d.process.OpenDataDir}, // first: its lock protects everything below
		{listening, d.process.OpenListeners},               // early: clients wait instead of being refused
		{"check the settings", d.checkSettings},            // before a join uses up its token
	})
	if err == nil {
		err = d.startOrFound(ctx)
	}
	endReport() // or its last report could replace the reason below
	if err != nil {
		d.notifyStopping(ctx, err)
		if closing := d.Close(); closing != nil { // it mostly follows from err, and would hide it
			d.process.Log.Warn("cannot close cleanly after a failed start", "cause", closing)
		}
		return nil, err
	}
	return d, nil
}

func newDaemon(o Options) *Daemon {
	logs := process.NewLogQueue(o.Logger.Handler())
	o.Logger = slog.New(logs)
	return &Daemon{
		setup:      newSetup(o, logs),
		process:    newProcess(o),
		loadConfig: o.Reload,
		sighup:     make(chan os.Signal, 1),
	}
}

// startOrFound is the first start of a process.
func (d *Daemon) startOrFound(ctx context.Context) error {
	facts, err := d.readFacts()
	if err != nil {
		return err
	}
	if facts.State() != lifecycle.Waiting || facts.Removed {
		return d.startRole(ctx, facts)
	}
	to, err := credential.ReadJoin(d.process.Config())
	if err != nil {
		return fmt.Errorf("check the settings: %w", err)
	}
	if !d.initIfEmpty || facts.Reason() != lifecycle.NoCluster || to.HasToken() {
		return d.startRole(ctx, facts)
	}
	refusal, err := waiting.FoundAtStart(ctx, d.process, facts)
	switch {
	case err != nil:
		return fmt.Errorf("found a cluster: %w", err)
	case refusal != nil:
		return d.startWaiting(ctx, facts, refusal)
	}
	return d.start(ctx)
}

// start reads the state of the data directory, which is open, and runs its role.
func (d *Daemon) start(ctx context.Context) error {
	facts, err := d.readFacts()
	if err != nil {
		return err
	}
	return d.startRole(ctx, facts)
}

// readFacts refuses a member that may neither join nor run, before its start would wait for an address.
// One whose log is missing is refused later, because it needs its listeners to ask for a repair.
func (d *Daemon) readFacts() (facts lifecycle.Facts, err error) {
	facts, err = d.process.Dir.ReadFacts()
	switch {
	case err != nil:
	case facts.Reason() == lifecycle.Removed:
		err = d.process.Joiner.CheckRejoin(facts)
		facts.Rejoins = err == nil
	case facts.Reason() != lifecycle.LogMissing:
		err = d.process.Advisor().Refusal(facts)
	}
	if err != nil {
		return facts, fmt.Errorf("check the data directory: %w", err)
	}
	return facts, nil
}

func (d *Daemon) startRole(ctx context.Context, facts lifecycle.Facts) error {
	switch {
	case facts.Reason() == lifecycle.Repairing:
		return d.startRepair(ctx, nil)
	case facts.State() == lifecycle.Waiting:
		return d.startWaiting(ctx, facts, nil)
	}
	tasks, run := d.startTasks(ctx)
	if facts.State() == lifecycle.Agent {
		a := &agentRole{tasks: tasks}
		d.role = a
		return a.start(ctx, run)
	}
	m := newMember(tasks, facts)
	d.role = m
	err := m.start(ctx, run)
	if repair.MayRepair(d.process, err) {
		return d.repairInstead(ctx, err)
	}
	return d.restartIfYielded(ctx, err)
}
