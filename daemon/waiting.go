// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/credential"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/waiting"
	"github.com/cleatd/cleat/kv"
)

// waitingRole is one run of a machine that serves no data; see package waiting.
type waitingRole struct {
	*tasks
	server  *waiting.Server
	standIn *repair.StandIn // nil unless the machine has a corrupt member
}

func (d *Daemon) newWaitingRole(ctx context.Context) (_ *waitingRole, run context.Context) {
	tasks, run := d.startTasks(ctx)
	w := &waitingRole{tasks: tasks}
	w.serveListener = func(_ string, l *listen.Listener) { w.server.ServeMetrics(run, l) }
	d.role = w
	return w, run
}

// startWaiting runs a machine that is in no cluster. refusal says why it has not founded one at its
// start, and may be nil.
func (d *Daemon) startWaiting(ctx context.Context, facts lifecycle.Facts, refusal error) error {
	w, run := d.newWaitingRole(ctx)
	w.server = waiting.New(w.Tasks, facts, w.version)
	idle := w.server.Idle(refusal)
	serve := func() error {
		to, _ := credential.ReadJoin(w.Config()) // the search reports an error
		if to.HasToken() || facts.Removed {
			w.server.Announce(waiting.Why{What: "this machine is looking for its cluster", Advice: "wait for it"})
		} else {
			w.server.Announce(idle)
		}
		faults := newWaitingFaults(w.server.Problem().Check)
		if facts.LoggedOut || to.AgentToken != "" { // agents have an alert of their own
			faults = newAgentFaults(func() int { return 1 })
		}
		w.serve(run, faults)
		w.server.RefuseAt(run, listen.Client)
		w.Supervise(run, "join a cluster", func(ctx context.Context) error {
			return w.server.Search(ctx, idle, w.initIfEmpty)
		})
		return nil
	}
	finishLogout := func() error {
		if !facts.LoggedOut {
			return nil
		}
		return agent.LogOut(w.Dir.AgentPath())
	}
	return runSteps(w.Process, w.Advisor, []step{
		{"delete the agent's keys", finishLogout},
		{"open the network listeners", func() error {
			return w.Listeners.Apply(ctx, listen.Addresses{Metrics: w.Config().ListenMetrics}, w.StartProgress.SetWaiting)
		}},
		{"serve requests", serve},
	})
}

// repairInstead runs the repair in place of a member whose start has found corruption.
func (d *Daemon) repairInstead(ctx context.Context, refusal error) error {
	d.process.Fail(refusal) // a failed store may block the shutdown
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.stopTimeout)
	defer cancel()
	err := d.shutdownToRestart(closing, repair.RestartReason)
	abandoned := d.role == nil
	onlyStoreFailed := errors.Is(err, kv.ErrFailed) && !abandoned // as a corrupt one may
	if err != nil && !onlyStoreFailed {
		return err
	}
	_ = d.process.TakeFatal() // an error of the stopped member
	return d.startRepair(ctx, process.CauseOf(refusal))
}

// startRepair runs a machine whose member is corrupt. cause is nil if the member was removed.
func (d *Daemon) startRepair(ctx context.Context, cause error) error {
	w, run := d.newWaitingRole(ctx)
	w.server = waiting.NewForRepair(w.Tasks, w.version)
	w.standIn = repair.NewStandIn(run, w.Tasks, w.server)
	serve := func() error {
		w.serve(run, newWaitingFaults(w.server.Problem().Check))
		w.standIn.Serve(run)
		return nil
	}
	return runSteps(w.Process, w.Advisor, []step{
		{"open the network listeners", func() error { return w.openNetworkListeners(ctx) }},
		{"prepare the repair", func() error { return w.standIn.Prepare(cause) }},
		{"connect to the other members", func() error { return w.standIn.OpenPeers(ctx) }},
		{"serve requests", serve},
	})
}

func (w *waitingRole) serve(run context.Context, faults prometheus.Collector) {
	w.Registry.MustRegister(faults)
	w.server.Serve(run)
	w.server.RefuseAt(run, listen.CA)
	w.serveNamed(listen.Metrics)
}

func (w *waitingRole) statusText() string { return w.server.StatusText() }

// applyProgress never shows a hang, because no log is open.
func (w *waitingRole) applyProgress() cluster.Progress { return cluster.Progress{} }

// takesEffect says when a changed setting applies. No member runs, so most apply at once, to the member
// that follows. A repair keeps the addresses under which the cluster knows its member.
func (w *waitingRole) takesEffect(s settings.Setting) settings.TakesEffect {
	fixed := []string{"data-dir", "socket"}
	if w.standIn != nil {
		fixed = append(fixed, "name", "advertise", "listen-client", "listen-peer", "listen-ca", "raft-log")
	}
	if slices.Contains(fixed, s.Name) {
		return settings.OnRestart
	}
	return settings.OnReload
}

func (w *waitingRole) reload(next settings.Config) process.ReloadResult {
	r := separatePending(w.Config(), &next, w.takesEffect)
	if err := cmp.Or(next.Validate(), cmp.Or(checkMember(&next)...)); err != nil {
		return process.ReloadResult{Err: err}
	}
	moves, err := w.Listeners.OpenMovedAmong(listen.Addresses{Metrics: next.ListenMetrics}, listen.Metrics)
	if err != nil {
		return process.ReloadResult{Err: err}
	}
	w.Listeners.CommitMoves(moves)
	w.serveMoves(moves)
	announce := w.Settings.Replace(next)
	w.level.Set(next.LogLevel)
	w.Reserve.Set(next.ReserveBytes)
	announce()
	return r
}

func (w *waitingRole) shutdown(ctx context.Context) error {
	w.server.Shutdown(ctx)
	if w.standIn != nil {
		w.standIn.ClosePeers()
	}
	w.StopTasks()
	return nil
}
