// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/transient"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
)

// agentRole is one run of an agent, from start to shutdown. It serves the same socket as
// a member would, and package agent handles the requests.
type agentRole struct {
	*tasks
	agent *agent.Agent // nil unless it runs
}

// start runs the agent. Its tasks get the context run, which outlasts ctx.
func (a *agentRole) start(ctx, run context.Context) error {
	return a.runSteps(a.advisor, []step{
		{"open the agent's listeners", func() error {
			return a.listeners.Apply(ctx, listen.AgentAddresses(a.config()), a.startProgress.SetWaiting)
		}},
		{"open the agent", a.openAgent},
		{"serve requests", func() error { return a.serveAgent(run) }},
	})
}

func (a *agentRole) openAgent() (err error) {
	service := &agentAdmin{role: a, started: time.Now()}
	a.agent, err = agent.Open(agent.Options{
		Dir: a.dir.AgentPath(), Registry: a.registry, Logger: a.log, Loopback: a.loopbackUser, Memory: a.memoryLimit(a.config().MemoryBytes),
		Register: service.register, CacheBytes: a.steps.AgentCacheBytes,
	})
	switch {
	case !errors.Is(err, agent.ErrState):
		return err
	case transient.Is(err), errors.Is(err, fs.ErrPermission): // the identity may be intact
		return datadir.SettingError("data-dir", err)
	}
	// Without the folder itself, the next start would serve an empty store.
	return settings.Refusef("%v; delete the contents of %s, start cleatd and log in again", err, a.dir.AgentPath())
}

func (a *agentRole) loggedOut() bool { return len(a.agent.Status().Rules) == 0 }

func (a *agentRole) loopbackUser() string {
	user, _ := a.config().AgentAddress()
	return user
}

func (a *agentRole) serveAgent(run context.Context) error {
	if user := a.loopbackUser(); user != "" && !a.agent.Knows(user) && !a.loggedOut() {
		return fmt.Errorf("%w; both commands need a running agent, so remove the setting until then", a.unknownAgentUser(user))
	}
	if err := a.exportFaults(); err != nil {
		return err
	}
	a.openSocketToAll()
	for _, l := range a.listeners.Sockets() {
		a.supervise(run, "listener "+listen.Socket, func(context.Context) error { return a.agent.ServeSocket(l.BorrowForProxy()) })
	}
	a.serveListener = func(name string, l *listen.Listener) {
		if name == listen.Metrics {
			a.serveMetrics(run, l, a.agent.ServeMetrics)
			return
		}
		a.supervise(run, "listener "+name, func(context.Context) error { return a.agent.ServeLoopback(l.BorrowForProxy()) })
	}
	a.serveNamed(listen.Agent, listen.Metrics)
	if held := slices.Concat(a.listeners.Named(listen.Client), a.listeners.Named(listen.Peer), a.listeners.Named(listen.CA)); len(held) > 0 {
		a.log.Warn("an agent does not serve the network listeners of systemd; close them with systemctl disable --now cleatd-net.socket", "address", held[0].Addr())
	}
	a.supervise(run, "status", func(ctx context.Context) error { return a.systemd.ReportStatus(ctx, a.statusText) })
	attrs := []any{"role", "agent", "socket", a.listeners.SocketPath()}
	for _, l := range a.listeners.Named(listen.Agent) {
		attrs = append(attrs, "agent", l.Addr())
	}
	a.log.Info("ready", attrs...)
	return nil
}

func (a *agentRole) unknownAgentUser(user string) error {
	return fmt.Errorf("%w: listen-agent: this agent has no identity of user %q: log in as that user (cleatctl login --agent --for NAME), or name one that cleatctl status shows", ErrConfig, user)
}

const (
	agentSocketMode  fs.FileMode = 0o666
	memberSocketMode fs.FileMode = 0o660
)

// openSocketToAll lets every user of the machine connect, because an agent serves those
// that its rules name. A member's socket is open to its group only.
func (a *agentRole) openSocketToAll() {
	if err := a.listeners.SetSocketMode(agentSocketMode); err != nil {
		a.log.Warn("only root and the group cleat can use this agent; to open its socket to others, run systemctl restart cleatd.socket", "cause", err)
	}
}

// leaveAgent prepares the restart as a member.
func (a *agentRole) leaveAgent() error {
	if err := a.listeners.SetSocketMode(memberSocketMode); err != nil {
		a.log.Warn("every user can still connect to the socket; the member refuses them", "cause", err)
	}
	return a.dir.Reopen(a.config().RaftLog)
}

// statusText is the line that systemctl status shows.
func (a *agentRole) statusText() string {
	s := a.agent.Status()
	parts := []string{lifecycle.Agent.Status() + " " + clusterText(s.Cluster)}
	if a.loggedOut() {
		parts[0] = lifecycle.LoggedOut.Status()
	}
	for _, u := range s.Users {
		to := "no member reached"
		if u.Connected {
			to = u.Member.Name + " (" + u.Member.Address + ")"
		}
		parts = append(parts, u.Name+": "+to)
	}
	return a.statusLine(parts)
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

// reload is the part of a reload that differs from a member's.
func (a *agentRole) reload(next settings.Config) reloadResult {
	old := a.config()
	r := separatePending(old, &next, func(s settings.Setting) settings.TakesEffect {
		if !slices.Contains(agentSettings, s.Name) {
			return settings.OnFirstStart // of a member
		}
		return s.TakesEffect
	})
	if err := next.Validate(); err != nil {
		return reloadResult{err: err}
	}
	if user, _ := next.AgentAddress(); user != "" && !a.agent.Knows(user) {
		return reloadResult{err: a.unknownAgentUser(user)}
	}
	moves, err := a.listeners.OpenMoved(listen.AgentAddresses(&next))
	if err != nil {
		return reloadResult{err: err}
	}
	a.listeners.CommitMoves(moves)
	r.changed = append(r.changed, resolvedChanges(moves)...)
	announce := a.settings.Replace(next)
	a.level.Set(next.LogLevel)
	if old.MemoryBytes != next.MemoryBytes {
		a.agent.SetMemory(a.memoryLimit(next.MemoryBytes))
	}
	for _, m := range moves {
		for _, l := range m.Opened {
			a.serveListener(m.Name, l)
		}
		for _, l := range m.Closing {
			l.Retire() // the new one is open
		}
	}
	a.agent.Recheck() // listen-agent may name another user
	announce()
	return r
}

func (a *agentRole) logOut(newCluster bool) (*admin.LogOutAgentResponse, error) {
	if err := a.lockOwner(); err != nil {
		return nil, err
	}
	defer a.joinLock.Unlock()
	if path, err := credential.Path(credential.AgentToken); err != nil || path != "" {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cleatd would log in again with the credential %s: remove it (/etc/credstore/%s%s) and restart cleatd first", credential.AgentToken, credential.Prefix, credential.AgentToken)
	}
	reply := new(admin.LogOutAgentResponse)
	for _, u := range a.agent.Status().Users {
		reply.Users = append(reply.Users, u.Name)
	}
	a.requestRestart(restart{"logging out", func() error {
		if !newCluster {
			return agent.LogOut(a.dir.AgentPath())
		}
		if err := a.dir.RemoveAgent(); err != nil {
			return err
		}
		return a.leaveAgent()
	}})
	return reply, nil
}

// applyProgress never shows a hang, because an agent has no log.
func (a *agentRole) applyProgress() replica.Progress { return replica.Progress{} }

func (a *agentRole) shutdown(ctx context.Context) error {
	if a.agent != nil {
		a.agent.Close(ctx)
	}
	a.stopTasks()
	a.agent = nil
	return nil
}
