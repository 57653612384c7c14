// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/simulation/internal/host"
)

// What cleatd.service sets, but for a shorter watchdog.
const (
	restartDelay    = 2 * time.Second
	stopTimeout     = 90 * time.Second
	watchdogTimeout = 15 * time.Second
)

var errWatchdog = errors.New("the watchdog has expired")

// machine runs cleatd as systemd does.
type machine struct {
	*host.Machine
	cluster  *cluster
	role     memberRole
	atSite   bool              // it belongs to the second site that follows (site.go)
	settings map[string]string // beside those of all machines; read at each start

	process  *host.Process      // the last one
	stop     context.CancelFunc // its SIGTERM
	ready    bool               // it has said so, which a waiting machine does too
	member   *member            // the last one that has opened its log; nil for an agent
	holds    int                // reasons for which cleatd stays down
	refused  error              // why it has ended with exit code 2, after which nothing restarts it
	excuses  map[*excuse]bool
	stalled  chan struct{} // closing it releases the goroutine that a trigger has stalled last
	stalls   int           // goroutines that triggers stall now
	slowed   *host.Process // the last one whose stop may exceed its timeout
	fleet    machineFleet
	served   served
	handicap handicap
	space    machineSpace

	mayCreate   bool          // the operator has asked for a cluster since the data directory was replaced
	interrupted time.Duration // when its member last started or began to install a checkpoint
}

type memberRole string

const (
	voter   memberRole = "voter"
	learner memberRole = "learner"
	agent   memberRole = "agent"
)

// excuse is a fault that allows cleatd to end.
type excuse struct{ covers func(error) bool }

func (m *machine) String() string { return m.Name }

func (m *machine) logf(format string, args ...any) { m.cluster.journal.printf(m.Name, format, args...) }

func (m *machine) address(port string) string { return net.JoinHostPort(m.Address.String(), port) }

// path returns the simulator's path to a file of the machine.
func (m *machine) path(name string) string { return filepath.Join(m.Disk.Dir, name) }

// flags returns the settings for a process.
func (m *machine) flags(p *host.Process) map[string]string {
	flags := map[string]string{"data-dir": filepath.Join(p.Dir, "data"), "socket": m.path("socket"), "name": m.Name}
	maps.Copy(flags, m.cluster.settings)
	maps.Copy(flags, m.settings)
	if m.role != agent {
		flags["advertise"] = m.Address.String()
	}
	if m.role != agent && m.cluster.outside != nil {
		m.cluster.outside.configure(flags)
	}
	if m.role != agent && m.cluster.plan.tuning.auditLog {
		flags["access-log"] = filepath.Join(p.Dir, "audit.log")
	}
	return flags
}

// start starts cleatd, unless it runs or must stay down.
func (m *machine) start() {
	if m.process.Running() || m.holds > 0 {
		return
	}
	notifications := m.listenForNotifications()
	env := map[string]string{"NOTIFY_SOCKET": notifications.LocalAddr().String(), "WATCHDOG_USEC": fmt.Sprint(watchdogTimeout.Microseconds())}
	ctx, stop := context.WithCancel(context.Background())
	m.logf("cleatd starts")
	p := m.Start(env, func(p *host.Process) error { return m.cleatd(ctx, p) })
	m.process, m.stop, m.ready, m.refused = p, func() { p.Go(stop) }, false, nil
	go m.followNotifications(p, notifications)
	go func() {
		<-p.Done()
		_ = notifications.Close() // it only receives
		m.onExit(p)
	}()
}

// cleatd is the program's main function.
func (m *machine) cleatd(ctx context.Context, p *host.Process) error {
	o, err := m.options(p)
	if err != nil {
		return err
	}
	checkStart := m.expectStart()
	d, err := daemon.Open(ctx, o)
	checkStart(err)
	if err == nil {
		err = d.Run(ctx)
		err = errors.Join(err, d.Close())
	}
	if err == nil {
		m.fleet.stoppedCleanly = p
	}
	switch {
	case ctx.Err() == nil && err == nil:
		return errors.New("it exits with code 0, after which systemd does not restart it")
	case ctx.Err() != nil && err != nil:
		m.logf("cleatd has not stopped in order: %v", err)
		if !isInterrupted(err) && !(m.slowed == p && says(err, "stop: timeout")) {
			host.Outside(func() { m.checkExit(err) })
		}
		return nil
	}
	return err
}

// isInterrupted reports whether a stop has cut something short, and nothing else has failed.
func isInterrupted(err error) bool {
	for line := range strings.Lines(err.Error()) { // one for each joined error
		if !strings.Contains(line, context.Canceled.Error()) && !strings.Contains(line, context.DeadlineExceeded.Error()) {
			return false
		}
	}
	return true
}

func (m *machine) options(p *host.Process) (daemon.Options, error) {
	load := func() (settings.Config, error) {
		config, err := settings.Load(os.DevNull, nil, m.flags(p))
		m.scheduleBackups(&config)
		m.archiveLog(&config)
		return config, err
	}
	config, err := load()
	return daemon.Options{
		Config: config, Reload: load, Level: new(slog.LevelVar), Logger: slog.New(machineLog{machine: m}), Version: "simulated", Probe: probe{m},
		Steps: m.cluster.plan.tuning.steps(),
	}, err
}

func (m *machine) listenForNotifications() *net.UnixConn {
	m.cluster.sockets++
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(host.Root, fmt.Sprint("notify.", m.cluster.sockets))})
	if err != nil {
		panic(err)
	}
	return c
}

// followNotifications notes that the process is ready, and is its watchdog.
func (m *machine) followNotifications(p *host.Process, from *net.UnixConn) {
	watchdog := time.AfterFunc(time.Hour, func() {
		if m.ready && p.Running() {
			m.checkExit(errWatchdog)
			p.Kill()
		}
	})
	defer watchdog.Stop()
	for buffer := make([]byte, 4096); ; {
		n, err := from.Read(buffer)
		if err != nil || !p.Running() {
			return
		}
		switch text := string(buffer[:n]); {
		case strings.Contains(text, "READY=1"):
			m.ready = true
			go m.visit()
			watchdog.Reset(watchdogTimeout)
		case strings.Contains(text, "RELOADING=1"), strings.Contains(text, "STOPPING=1"):
			m.ready = false
		case strings.Contains(text, "WATCHDOG=1"):
			watchdog.Reset(watchdogTimeout)
		}
	}
}

func (m *machine) onExit(p *host.Process) {
	err := p.Err()
	m.logf("cleatd ends: %v", err)
	if err != nil && !errors.Is(err, host.ErrKilled) && !errors.Is(err, host.ErrPowerOff) {
		m.checkExit(err)
	}
	if m.process == p && errors.Is(err, daemon.ErrConfig) {
		m.refused = err
		return
	}
	time.Sleep(restartDelay)
	if m.process == p {
		m.start()
	}
}

func (m *machine) checkExit(err error) {
	for e := range m.excuses {
		if e.covers(err) {
			return
		}
	}
	if m.checkFullDisk(err) {
		return
	}
	m.cluster.failf(ruleLives, "%s: %v", m, err)
}

// excuse allows cleatd to end with some errors, until a little after done is called.
func (m *machine) excuse(covers func(error) bool) (done func()) {
	e := &excuse{covers}
	m.excuses[e] = true
	return func() { time.AfterFunc(watchdogTimeout, func() { delete(m.excuses, e) }) }
}

// hold keeps cleatd from starting until release is called.
func (m *machine) hold() (release func()) {
	m.holds++
	return func() {
		m.holds--
		m.start()
	}
}

func (m *machine) kill() {
	if m.process.Running() {
		m.process.Kill()
	}
}

// terminate stops cleatd in order, and returns at once.
func (m *machine) terminate() {
	p := m.process
	if !p.Running() {
		return
	}
	m.stop()
	go m.watchStop(p)
	time.AfterFunc(stopTimeout, func() {
		if p.Running() {
			m.checkExit(fmt.Errorf("it does not stop: %w", context.DeadlineExceeded))
			p.Kill()
		}
	})
}

// clusterID returns the cluster to which the data directory belongs, or zero.
func (m *machine) clusterID() uint64 {
	var member struct {
		Cluster string `json:"cluster_id"`
	}
	text, _ := os.ReadFile(m.path("data/member.json")) // it may be missing
	// As for cleatd, a flipped bit in the final newline does no harm.
	_ = json.NewDecoder(bytes.NewReader(text)).Decode(&member)
	id, _ := strconv.ParseUint(member.Cluster, 16, 64)
	return id
}

// running returns the member if its process runs, or nil.
func (m *machine) running() *member {
	if m.member == nil || m.member.process != m.process || !m.process.Running() {
		return nil
	}
	return m.member
}
