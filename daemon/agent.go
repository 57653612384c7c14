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
	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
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
	return runSteps(a.Process, a.Advisor, []step{
		{"open the agent's listeners", func() error {
			return a.Listeners.Apply(ctx, listen.AgentAddresses(a.Config()), a.StartProgress.SetWaiting)
		}},
		{"open the agent", a.openAgent},
		{"serve requests", func() error { return a.serveAgent(run) }},
	})
}

func (a *agentRole) openAgent() (err error) {
	service := &agentAdmin{role: a, started: time.Now()}
	a.agent, err = agent.Open(agent.Options{
		Dir:        a.Dir.AgentPath(),
		Registry:   a.Registry,
		Version:    a.version,
		Logger:     a.Log,
		Loopback:   a.loopbackUser,
		Memory:     a.MemoryLimit(a.Config().MemoryBytes),
		Register:   service.register,
		CacheBytes: a.steps.AgentCacheBytes,
	})
	switch {
	case !errors.Is(err, agent.ErrState):
		return err
	case settings.IsTransient(err), errors.Is(err, fs.ErrPermission): // the identity may be intact
		return datadir.SettingError("data-dir", err)
	}
	return settings.Refusef("%v; delete %s, start cleatd and log in again", err, a.Dir.AgentPath())
}

func (a *agentRole) loopbackUser() string {
	user, _ := a.Config().AgentAddress()
	return user
}

func (a *agentRole) serveAgent(run context.Context) error {
	if user := a.loopbackUser(); user != "" && !a.agent.Knows(user) {
		return fmt.Errorf("%w; both commands need a running agent, so remove the setting until then",
			a.unknownAgentUser(user))
	}
	if err := a.exportFaults(); err != nil {
		return err
	}
	a.openSocketToAll()
	for _, l := range a.Listeners.Sockets() {
		a.Supervise(run, "listener "+listen.Socket, func(context.Context) error {
			return a.agent.ServeSocket(l.Borrow())
		})
	}
	a.serveListener = func(name string, l *listen.Listener) {
		if name == listen.Metrics {
			a.serveMetrics(run, l, a.agent.ServeMetrics)
			return
		}
		a.Supervise(run, "listener "+name, func(context.Context) error {
			return a.agent.ServeLoopback(l.Borrow())
		})
	}
	a.serveNamed(listen.Agent, listen.Metrics)
	held := slices.Concat(
		a.Listeners.Named(listen.Client), a.Listeners.Named(listen.Peer), a.Listeners.Named(listen.CA))
	if len(held) > 0 {
		a.Log.Warn("an agent does not serve the network listeners of systemd; close them with "+
			"systemctl disable --now cleatd-net.socket",
			"address", held[0].Addr())
	}
	a.Supervise(run, "status", func(ctx context.Context) error { return a.Systemd.ReportStatus(ctx, a.statusText) })
	attrs := []any{"role", "agent", "socket", a.Listeners.SocketPath()}
	for _, l := range a.Listeners.Named(listen.Agent) {
		attrs = append(attrs, "agent", l.Addr())
	}
	a.Log.Info("ready", attrs...)
	return nil
}

func (a *agentRole) unknownAgentUser(user string) error {
	return fmt.Errorf("%w: listen-agent: this agent has no identity of user %q: "+
		"log in as that user (cleatctl login --agent --for NAME), or name one that cleatctl status shows",
		ErrConfig, user)
}

// openSocketToAll lets every user of the machine connect, because an agent serves those
// that its rules name.
func (a *agentRole) openSocketToAll() {
	if err := a.Listeners.OpenSocketToAll(true); err != nil {
		a.Log.Warn("only root and the group cleat can use this agent; "+
			"to open its socket to others, run systemctl restart cleatd.socket", "cause", err)
	}
}

// closeSocketToOthers reverses openSocketToAll, for the role that follows.
func (a *agentRole) closeSocketToOthers() {
	if err := a.Listeners.OpenSocketToAll(false); err != nil {
		a.Log.Warn("every user can still connect to the socket, and is refused then", "cause", err)
	}
}

// statusText is the line that systemctl status shows.
func (a *agentRole) statusText() string {
	s := a.agent.Status()
	parts := []string{"agent of " + clusterText(s.Cluster)}
	for _, u := range s.Users {
		to := "no member reached"
		if u.Connected {
			to = u.Member.Name + " (" + u.Member.Address + ")"
		}
		parts = append(parts, u.Name+": "+to)
	}
	return a.StatusLine(parts)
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
func (a *agentRole) reload(next settings.Config) process.ReloadResult {
	old := a.Config()
	r := separatePending(old, &next, func(s settings.Setting) settings.TakesEffect {
		if !slices.Contains(agentSettings, s.Name) {
			return settings.OnFirstStart // of a member
		}
		return s.TakesEffect
	})
	if err := next.Validate(); err != nil {
		return process.ReloadResult{Err: err}
	}
	if user, _ := next.AgentAddress(); user != "" && !a.agent.Knows(user) {
		return process.ReloadResult{Err: a.unknownAgentUser(user)}
	}
	moves, err := a.Listeners.OpenMoved(listen.AgentAddresses(&next))
	if err != nil {
		return process.ReloadResult{Err: err}
	}
	a.Listeners.CommitMoves(moves)
	r.Changed = append(r.Changed, resolvedChanges(moves)...)
	announce := a.Settings.Replace(next)
	a.level.Set(next.LogLevel)
	if old.MemoryBytes != next.MemoryBytes {
		a.agent.SetMemory(a.MemoryLimit(next.MemoryBytes))
	}
	a.serveMoves(moves)
	a.agent.Recheck() // listen-agent may name another user
	announce()
	return r
}

func (a *agentRole) logOut() (*admin.LogOutAgentResponse, error) {
	if err := a.LockOwner(); err != nil {
		return nil, err
	}
	defer a.UnlockOwner()
	if path, err := credential.Path(credential.AgentToken); err != nil || path != "" {
		return nil, status.Errorf(codes.FailedPrecondition,
			"cleatd would log in again with the credential %s: "+
				"remove it (/etc/credstore/%s%s) and restart cleatd first",
			credential.AgentToken, credential.Prefix, credential.AgentToken)
	}
	response := new(admin.LogOutAgentResponse)
	for _, u := range a.agent.Status().Users {
		response.Users = append(response.Users, u.Name)
	}
	a.RequestRestart(process.Restart{Reason: "logging out", Prepare: func() error {
		return agent.LogOut(a.Dir.AgentPath())
	}})
	return response, nil
}

// applyProgress never shows a hang, because an agent has no log.
func (a *agentRole) applyProgress() cluster.Progress { return cluster.Progress{} }

func (a *agentRole) shutdown(ctx context.Context) error {
	if a.agent != nil {
		a.agent.Close(ctx)
	}
	a.StopTasks()
	if a.IsRestarting() { // as a member, or logged out
		a.closeSocketToOthers()
	}
	a.agent = nil
	return nil
}
