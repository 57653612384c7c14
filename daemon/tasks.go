// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/raft"
)

// tasks are the goroutines of one member or agent.
type tasks struct {
	onFailure func(error)
	logger    *slog.Logger

	cancel  context.CancelFunc
	running sync.WaitGroup
	opened  chan openedListener // listeners that a reload has opened
}

// startTasks returns the context of the tasks, which only stopTasks cancels.
func startTasks(ctx context.Context, p *process) (t *tasks, run context.Context) {
	t = &tasks{onFailure: p.fail, logger: p.log, opened: make(chan openedListener)}
	run, t.cancel = context.WithCancel(context.WithoutCancel(ctx))
	t.supervise(run, "unused memory", memory.ReturnUnused)
	return t, run
}

// supervise runs a task until run is done. If the task fails before that, the
// member stops. ErrStopped is ignored, because raft reports the cause to fail
// itself.
func (t *tasks) supervise(run context.Context, name string, task func(context.Context) error) {
	t.running.Go(func() {
		if err := task(run); err != nil && run.Err() == nil && !errors.Is(err, raft.ErrStopped) {
			t.onFailure(fmt.Errorf("%s: %w", name, err))
		}
	})
}

// stopTasks cancels all tasks and waits for them.
func (t *tasks) stopTasks() {
	t.cancel()
	t.running.Wait()
}

// serveMetrics serves a metrics listener. It warns if other machines can reach
// it, because clients need no certificate.
func (t *tasks) serveMetrics(run context.Context, l *listen.Listener, serve func(net.Listener) error) {
	if a, ok := l.Addr().(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		t.logger.Warn("listen-metrics is not on loopback: everybody who can connect reads metrics and health, without encryption or a certificate; restrict access with a firewall",
			"address", l.Addr())
	}
	t.supervise(run, "listener "+listen.Metrics, func(context.Context) error {
		if err := serve(l.Borrow()); !l.Retired() {
			return err
		}
		return nil
	})
}

// openedListener is a listener that a reload has opened.
type openedListener struct {
	name     string
	listener *listen.Listener
}

// serveOpened passes the listeners that reloads open to serve.
func (t *tasks) serveOpened(run context.Context, serve func(context.Context, openedListener)) {
	t.supervise(run, "listeners opened by a reload", func(ctx context.Context) error {
		for {
			select {
			case <-ctx.Done():
				return nil
			case o := <-t.opened:
				serve(ctx, o)
			}
		}
	})
}

// newRegistry returns a registry with the metrics of the process.
func newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return r
}
