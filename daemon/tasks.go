// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"net"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
)

// tasks is what one run of a role has in common with the others.
type tasks struct {
	*process.Tasks
	*setup

	// serveListener starts to serve a network listener. The role sets it at its start,
	// and a reload calls it for those that it opens.
	serveListener func(name string, l *listen.Listener)
}

// startTasks returns the context of the tasks, which only StopTasks cancels.
func (d *Daemon) startTasks(ctx context.Context) (_ *tasks, run context.Context) {
	started, run := d.process.StartTasks(ctx, d.newRegistry())
	return &tasks{Tasks: started, setup: d.setup}, run
}

// openNetworkListeners opens the listeners of a member, which its stand-in has too.
func (t *tasks) openNetworkListeners(ctx context.Context) error {
	addresses := listen.MemberAddresses(t.Config(), t.AdvertisedWith(t.Config()))
	return t.Listeners.Apply(ctx, addresses, t.StartProgress.SetWaiting)
}

// serveNamed serves the network listeners that have one of the names.
func (t *tasks) serveNamed(names ...string) {
	for _, name := range names {
		for _, l := range t.Listeners.Named(name) {
			t.serveListener(name, l)
		}
	}
}

// serveMoves serves the listeners that a reload has opened, and closes those that they replace.
func (t *tasks) serveMoves(moves []listen.Move) {
	for _, move := range moves {
		for _, l := range move.Opened {
			t.serveListener(move.Name, l)
			t.Log.Info("listener moved", "listener", move.Name, "address", l.Addr())
		}
		for _, l := range move.Closing {
			l.Retire() // the new one is open
		}
	}
}

// serveMetrics serves a metrics listener. It warns if other machines can reach
// it, because clients need no certificate.
func (t *tasks) serveMetrics(run context.Context, l *listen.Listener, serve func(net.Listener) error) {
	if a, ok := l.Addr().(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		t.Log.Warn("listen-metrics is not on loopback: everybody who can connect reads metrics and health, "+
			"without encryption or a certificate; restrict access with a firewall",
			"address", l.Addr())
	}
	t.serveUntilRetired(run, listen.Metrics, l, serve)
}

// serveUntilRetired serves a listener that a reload may close.
func (t *tasks) serveUntilRetired(
	run context.Context, name string, l *listen.Listener, serve func(net.Listener) error,
) {
	t.Supervise(run, "listener "+name, func(context.Context) error {
		if err := serve(l.Borrow()); !l.Retired() {
			return err
		}
		return nil
	})
}

func (d *Daemon) newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "cleat_log_dropped_total",
		Help: "Log messages that were dropped because their destination was stalled or closed.",
	}, func() float64 { return float64(d.logs.Dropped()) }))
	r.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "cleat_fd_refused_total",
		Help: "Connections that were closed to keep file descriptors for the store and the log.",
	}, func() float64 { return float64(d.process.Listeners.Refused()) }))
	return r
}
