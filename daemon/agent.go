// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"google.golang.org/grpc"

	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/systemd"
	"github.com/cleatd/cleat/daemon/settings"
)

// A machine without a member can be an agent: the same process serves the same socket,
// and package agent answers in place of the member. The data directory says which of
// the two it is. A login or a join changes that, and the process restarts within Run.

// startAgent is start for an agent.
func (d *Daemon) startAgent(run context.Context) error {
	return d.runSteps([]step{
		{"open the agent's listeners", func() error { return d.listeners.Apply(listen.AgentAddresses(d.config())) }},
		{"open the agent", d.openAgent},
		{"serve requests", func() error { return d.serveAgent(run) }},
	})
}

func (d *Daemon) openAgent() (err error) {
	service := newAgentAdmin(d)
	d.memoryBytes = d.memoryLimit(d.config().MemoryBytes)
	d.agent, err = agent.Open(agent.Options{
		Dir: d.dir.AgentPath(), Registry: d.registry, Logger: d.log, Loopback: d.loopbackUser, Memory: d.memoryBytes,
		Register: func(r grpc.ServiceRegistrar) { service.register(r) }, CacheBytes: d.steps.AgentCacheBytes,
	})
	if errors.Is(err, agent.ErrState) {
		return fmt.Errorf("%w: %v; to log in again, empty %s", ErrConfig, err, d.dir.Path())
	}
	return err
}

// loopbackUser returns the user of the cluster that listen-agent names.
func (d *Daemon) loopbackUser() string {
	user, _ := d.config().AgentAddress()
	return user
}

func (d *Daemon) serveAgent(run context.Context) error {
	if user := d.loopbackUser(); user != "" && !d.agent.Knows(user) {
		return d.unknownAgentUser(user)
	}
	d.openSocketToAll()
	a := d.agent
	for _, l := range d.listeners.Sockets() {
		d.supervise(run, "listener "+listen.Socket, func(context.Context) error { return a.ServeSocket(l.Borrow()) })
	}
	for _, l := range d.listeners.Named(listen.Agent) {
		d.serveLoopback(run, l)
	}
	for _, l := range d.listeners.Named(listen.Metrics) {
		d.serveMetrics(run, l)
	}
	if held := slices.Concat(d.listeners.Named(listen.Client), d.listeners.Named(listen.Peer), d.listeners.Named(listen.CA)); len(held) > 0 {
		d.log.Warn("an agent does not serve the network listeners of systemd; close them with systemctl disable --now cleatd-net.socket", "address", held[0].Addr())
	}
	d.supervise(run, "listeners opened by a reload", d.serveOpened)
	d.supervise(run, "status", func(ctx context.Context) error { return systemd.ReportStatus(ctx, d.log, d.statusText) })
	attrs := []any{"role", "agent", "socket", d.listeners.SocketPath()}
	for _, l := range d.listeners.Named(listen.Agent) {
		attrs = append(attrs, "agent", l.Addr())
	}
	d.log.Info("ready", attrs...)
	return nil
}

func (d *Daemon) unknownAgentUser(user string) error {
	return fmt.Errorf("%w: listen-agent: this agent has no identity of user %q: log in as that user (cleatctl login --agent --for NAME), or name one that cleatctl status shows", ErrConfig, user)
}

// serveLoopback serves programs over TCP, as the user that listen-agent names.
func (d *Daemon) serveLoopback(run context.Context, l *listen.Listener) {
	a := d.agent
	d.supervise(run, "listener "+listen.Agent, func(context.Context) error { return a.ServeLoopback(l.Borrow()) })
}

const (
	agentSocketMode  fs.FileMode = 0o666
	memberSocketMode fs.FileMode = 0o660
)

// openSocketToAll lets every user of the machine connect, because an agent serves those
// that its rules name. A member's socket is open to its group only.
func (d *Daemon) openSocketToAll() {
	if err := d.listeners.SetSocketMode(agentSocketMode); err != nil {
		d.log.Warn("only root and the group cleat can use this agent; to open its socket to others, run systemctl restart cleatd.socket", "cause", err)
	}
}

// leaveAgent prepares the restart as a member.
func (d *Daemon) leaveAgent() error {
	if err := d.listeners.SetSocketMode(memberSocketMode); err != nil {
		d.log.Warn("every user can still connect to the socket; the member refuses them", "cause", err)
	}
	return d.dir.Reopen(d.config().RaftLog)
}

// agentStatusText is the line that systemctl status shows.
func (d *Daemon) agentStatusText() string {
	s := d.agent.Status()
	parts := []string{"agent of " + clusterText(s.Cluster)}
	for _, u := range s.Users {
		to := "no member reached"
		if u.Connected {
			to = u.Member.Name + " (" + u.Member.Address + ")"
		}
		parts = append(parts, u.Name+": "+to)
	}
	if err := d.reloadError.Load(); err != nil {
		parts = append(parts, "configuration reload failed: "+*err)
	}
	return strings.Join(parts, "; ")
}

func clusterText(id string) string {
	if id == "" {
		return "a cluster that it has not reached yet"
	}
	return "cluster " + id
}

// agentSettings are the settings that an agent uses. It stores the others for a member
// that may follow it.
var agentSettings = []string{"log-level", "listen-agent", "listen-metrics", "memory-bytes", "data-dir", "socket"}

// reloadAgent is the part of a reload that differs from a member's.
func (d *Daemon) reloadAgent(next settings.Config) (o reloadResult) {
	old := *d.config()
	for _, s := range settings.All() {
		if s.Equal(&old, &next) || !slices.Contains(agentSettings, s.Name) {
			continue
		}
		c := settingChange{s.Name, s.Text(&old), s.Text(&next)}
		if s.TakesEffect == settings.OnReload {
			o.changed = append(o.changed, c)
		} else {
			o.pending = append(o.pending, c)
			s.Copy(&next, &old)
		}
	}
	if o.err = next.Validate(); o.err != nil {
		return o
	}
	if user, _ := next.AgentAddress(); user != "" && !d.agent.Knows(user) {
		o.err = d.unknownAgentUser(user)
		return o
	}
	moves, err := d.listeners.OpenMoved(listen.AgentAddresses(&next))
	if err != nil {
		o.err = err
		return o
	}
	d.listeners.CommitMoves(moves)
	announce := d.settings.Replace(next)
	d.level.Set(next.LogLevel)
	if old.MemoryBytes != next.MemoryBytes {
		d.memoryBytes = d.memoryLimit(next.MemoryBytes)
		d.agent.SetMemory(d.memoryBytes)
	}
	for _, m := range moves {
		for _, l := range m.Opened {
			d.opened <- openedListener{m.Name, l}
		}
		for _, l := range m.Closing {
			l.Retire() // the new one is open
		}
	}
	d.agent.Recheck() // listen-agent may name another user
	announce()
	return o
}
