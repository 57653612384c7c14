// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/memory"
	"github.com/cleatd/cleat/raft"
)

// tasks are the goroutines and the metrics of one run of a member or an agent.
type tasks struct {
	*process
	registry *prometheus.Registry

	cancel  context.CancelFunc
	running sync.WaitGroup

	// serveListener starts to serve a network listener. The role sets it at its start,
	// and a reload calls it for those that it opens.
	serveListener func(name string, l *listen.Listener)
}

// startTasks returns the context of the tasks, which only stopTasks cancels.
func startTasks(ctx context.Context, p *process) (t *tasks, run context.Context) {
	t = &tasks{process: p, registry: p.newRegistry()}
	run, t.cancel = context.WithCancel(context.WithoutCancel(ctx))
	if !p.sharesRuntime() {
		t.running.Go(func() { memory.TuneCollector(run) })
	}
	return t, run
}

// supervise runs a task until run is done. If the task fails before that, the
// member stops. ErrStopped is ignored, because raft reports the cause to fail
// itself.
func (t *tasks) supervise(run context.Context, name string, task func(context.Context) error) {
	t.running.Go(func() {
		if err := task(run); err != nil && run.Err() == nil && !errors.Is(err, raft.ErrStopped) {
			t.fail(fmt.Errorf("%s: %w", name, err))
		}
	})
}

func (t *tasks) stopTasks() {
	t.cancel()
	t.running.Wait()
}

// serveNamed serves the network listeners that have one of the names.
func (t *tasks) serveNamed(names ...string) {
	for _, name := range names {
		for _, l := range t.listeners.Named(name) {
			t.serveListener(name, l)
		}
	}
}

// serveMetrics serves a metrics listener. It warns if other machines can reach
// it, because clients need no certificate.
func (t *tasks) serveMetrics(run context.Context, l *listen.Listener, serve func(net.Listener) error) {
	if a, ok := l.Addr().(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		t.log.Warn("listen-metrics is not on loopback: everybody who can connect reads metrics and health, without encryption or a certificate; restrict access with a firewall",
			"address", l.Addr())
	}
	t.serveUntilRetired(run, listen.Metrics, l, serve)
}

// serveUntilRetired serves a listener that a reload may close.
func (t *tasks) serveUntilRetired(run context.Context, name string, l *listen.Listener, serve func(net.Listener) error) {
	t.supervise(run, "listener "+name, func(context.Context) error {
		if err := serve(l.Borrow()); !l.Retired() {
			return err
		}
		return nil
	})
}

func (p *process) newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "cleat_log_dropped_total", Help: "Log messages that were dropped because their destination was stalled or closed.",
	}, func() float64 { return float64(p.logs.Dropped()) }))
	r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "cleat_fd_refused_total", Help: "Connections that were closed to keep file descriptors for the store and the log.",
	}, func() float64 { return float64(p.listeners.Refused()) }))
	return r
}
