// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"net"
	"os"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/tracing"
	"github.com/cleatd/cleat/daemon/settings"
)

// serve starts the servers on the Unix socket and on the network listeners.
func (d *Daemon) serve(run context.Context) error {
	tokens, err := auth.ParseTokenSetting(d.config().TokenSetting())
	if err != nil {
		return fmt.Errorf("%w: auth-token: %w", ErrConfig, err)
	}
	d.passwords = auth.NewPasswords(int(d.config().BcryptCost))
	d.server, err = api.New(api.Config{
		Node: d.node, Machine: d.machine, Hub: d.hub, LeaseKeeper: leaseKeeper{d.keeper, d.machine},
		ClusterID: d.dir.ClusterID(), MemberID: d.dir.MemberID(), Version: d.version,
		Members: memberService{d}, ForwardToLeader: d.forwardLeaseRequest,
		Passwords: d.passwords, JWT: tokens, Limits: d.limits(), EventBytes: d.steps.EventBytes,
		MinLeaseTTL: d.config().MinLeaseTTL(), RequestTimeout: d.config().RequestTimeout(), StreamWorkers: d.steps.StreamWorkers,
		ReserveSpace: d.admitWrite, DiskHasSpace: d.disk.Enough, ShortMembers: d.disks.blocking, Deletes: &d.quota.deletes,
		AuthorizeSocketUser: listen.AuthorizeSocketUser(d.listeners.SocketPath(), os.Getuid()),
		PartialStatus:       d.adminServer.PartialStatus,
		RegisterAdmin:       api.LogAdministration(d.log, d.registerAdmin),
		Tracer:              d.tracing.Tracer(),
		Logger:              d.log, Registerer: d.registry, Gatherer: d.registry,
		Snapshot:           d.snapshot,
		CertificateRevoked: d.pki.Revoked, OnRefusedConnection: d.auditRefused(listen.Client),
	})
	if err != nil {
		return err
	}
	accesses, err := d.openAccessLog(d.config())
	if err != nil {
		return err
	}
	d.replaceAccessLog(accesses)
	d.server.RestrictAdministration(d.config().Administrators == settings.RootAdministrator)
	for _, l := range d.listeners.Sockets() {
		d.supervise(run, "listener "+listen.Socket, func(context.Context) error { return d.server.ServeSocket(l.Borrow()) })
	}
	for _, l := range d.listeners.Named(listen.Client) {
		d.serveClients(run, l)
	}
	for _, l := range d.listeners.Named(listen.Metrics) {
		d.serveMetrics(run, l)
	}
	if err := d.openCA(); err != nil {
		return err
	}
	d.superviseRevocation(run)
	for _, l := range d.listeners.Named(listen.CA) {
		d.serveCA(run, l)
	}
	d.supervise(run, "listeners opened by a reload", d.serveOpened)
	d.supervise(run, "certificate renewal", d.pki.Run)
	d.supervise(run, "CA rotation", func(ctx context.Context) error {
		return d.node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) error { return d.pki.RunRotation(ctx, caMembers{d}) })
	})
	attrs := []any{"name", d.config().Name}
	for _, l := range []struct{ name, address string }{{"peer", d.listeners.Status().Peer}, {"ca", d.listeners.Status().Ca}} {
		if l.address != "" {
			attrs = append(attrs, l.name, l.address)
		}
	}
	for _, l := range d.listeners.Named(listen.Metrics) {
		attrs = append(attrs, "metrics", l.Addr())
	}
	d.log.Info("ready", append(attrs, "socket", d.listeners.SocketPath(), "client", d.listeners.Named(listen.Client)[0].Addr())...)
	return nil
}

// limits returns the limits of requests from the settings.
func (d *Daemon) limits() api.Limits {
	c := d.config()
	return api.Limits{
		MaxRequestBytes: int(c.MaxRequestBytes), MaxTxnOps: int(c.MaxTxnOps),
		WatchProgressInterval: c.WatchProgressInterval, QuotaBytes: max(c.QuotaBytes, 0),
		MemoryBytes: d.memoryBytes,
	}
}

func (d *Daemon) serveClients(run context.Context, l *listen.Listener) {
	d.supervise(run, "listener "+listen.Client, func(context.Context) error {
		if err := d.server.ServeTLS(l.Borrow(), d.pki.ClientListenerTLS()); !l.Retired() {
			return err
		}
		return nil
	})
}

// serveMetrics serves a metrics listener. It warns if other machines can reach
// it, because clients need no certificate.
func (d *Daemon) serveMetrics(run context.Context, l *listen.Listener) {
	if a, ok := l.Addr().(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		d.log.Warn("listen-metrics is not on loopback: everybody who can connect reads metrics and health, without encryption or a certificate; restrict access with a firewall",
			"address", l.Addr())
	}
	d.supervise(run, "listener "+listen.Metrics, func(context.Context) error {
		serve := d.server.ServeMetrics
		if d.agent != nil {
			serve = d.agent.ServeMetrics
		}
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

// serveOpened serves the listeners that reloads open.
func (d *Daemon) serveOpened(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case o := <-d.opened:
			switch o.name {
			case listen.CA:
				d.serveCA(ctx, o.listener)
			case listen.Metrics:
				d.serveMetrics(ctx, o.listener)
			case listen.Agent:
				d.serveLoopback(ctx, o.listener)
			default:
				d.serveClients(ctx, o.listener)
			}
		}
	}
}

func (d *Daemon) openTracing(ctx context.Context) (err error) {
	d.tracing, err = tracing.Open(ctx, d.config(), d.version, d.dir.MemberID(), d.log)
	return err
}
