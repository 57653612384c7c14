// SPDX-License-Identifier: Apache-2.0

package process

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/raft"
)

// Tasks are the goroutines and the metrics of one run of a role.
type Tasks struct {
	*Process
	Registry *prometheus.Registry

	cancel  context.CancelFunc
	running sync.WaitGroup
}

// StartTasks begins a run. It returns the context of the tasks, which only StopTasks cancels.
func (p *Process) StartTasks(ctx context.Context, registry *prometheus.Registry) (t *Tasks, run context.Context) {
	t = &Tasks{Process: p, Registry: registry}
	run, t.cancel = context.WithCancel(context.WithoutCancel(ctx))
	if !p.SharesRuntime() {
		t.Go(func() { TuneCollector(run) })
	}
	return t, run
}

// Go runs a task that cannot fail. StopTasks waits for it.
func (t *Tasks) Go(task func()) { t.running.Go(task) }

// Supervise runs a task until run is done. If the task fails before that, the process stops.
// raft.ErrStopped is ignored, because raft reports the cause to Fail itself.
func (t *Tasks) Supervise(run context.Context, name string, task func(context.Context) error) {
	t.Go(func() {
		err := task(run)
		if err != nil && run.Err() == nil && !errors.Is(err, raft.ErrStopped) {
			t.Fail(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// StopTasks cancels the tasks, and waits for them.
func (t *Tasks) StopTasks() {
	t.cancel()
	t.running.Wait()
}
