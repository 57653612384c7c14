// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"slices"

	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/internal/repair/standin"
	"github.com/cleatd/cleat/daemon/replica"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/kv"
)

// repairRole runs package standin as a role: in place of a corrupt member that cannot start, or
// that was removed for its repair.
type repairRole struct {
	*tasks
	standIn *standin.StandIn
}

// repairInstead runs the repair in place of a member whose start has found corruption.
func (d *Daemon) repairInstead(ctx context.Context, refusal error) error {
	d.process.Fail(refusal) // a failed store may block the shutdown
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.stopTimeout)
	defer cancel()
	err := d.shutdownToRestart(closing, standin.RestartReason)
	abandoned := d.role == nil
	onlyStoreFailed := errors.Is(err, kv.ErrFailed) && !abandoned // as a corrupt one may
	if err != nil && !onlyStoreFailed {
		return err
	}
	_ = d.process.TakeFatal() // an error of the stopped member
	return d.startRepair(ctx, diagnosis.CauseOf(refusal))
}

// startRepair starts the role. cause is nil if the member was removed.
func (d *Daemon) startRepair(ctx context.Context, cause error) error {
	tasks, run := d.startTasks(ctx)
	r := &repairRole{tasks: tasks, standIn: standin.New(run, tasks.Tasks)}
	d.role = r
	serve := func() error {
		r.standIn.Serve(run)
		return nil
	}
	return runSteps(r.Process, r.Advisor, []step{
		{"open the network listeners", func() error { return r.openNetworkListeners(ctx) }},
		{"prepare the repair", func() error { return r.standIn.Prepare(cause) }},
		{"connect to the other members", func() error { return r.standIn.OpenPeers(ctx) }},
		{"serve requests", serve},
	})
}

func (r *repairRole) statusText() string { return r.standIn.StatusText() }

// applyProgress never shows a hang, because no log is open.
func (r *repairRole) applyProgress() replica.Progress { return replica.Progress{} }

// reload applies the settings that a repair uses. The others wait for the successor's start,
// and need another reload then.
func (r *repairRole) reload(next settings.Config) process.ReloadResult {
	result := separatePending(r.Config(), &next, func(s settings.Setting) settings.TakesEffect {
		if slices.Contains([]string{"log-level", "join", "repairs-per-day"}, s.Name) {
			return settings.OnReload
		}
		return settings.OnRestart
	})
	if err := next.Validate(); err != nil {
		return process.ReloadResult{Err: err}
	}
	announce := r.Settings.Replace(next)
	announce()
	r.level.Set(next.LogLevel)
	return result
}

func (r *repairRole) shutdown(ctx context.Context) error {
	r.standIn.Shutdown(ctx)
	return nil
}
