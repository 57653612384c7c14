// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/user"
	"slices"
	"strconv"

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/state"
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
		ClusterID: d.dir.clusterID(), MemberID: d.dir.memberID(), Version: d.version,
		Members: memberService{d}, ForwardToLeader: d.forwardLeaseRequest,
		Passwords: d.passwords, JWT: tokens, Limits: d.limits(), EventBytes: d.steps.EventBytes,
		MinLeaseTTL: d.config().MinLeaseTTL(), RequestTimeout: d.config().RequestTimeout(), StreamWorkers: d.steps.StreamWorkers,
		ReserveSpace: d.admitWrite, DiskHasSpace: d.disk.Enough, ShortMembers: d.disks.blocking, Deletes: &d.quota.deletes,
		AuthorizeSocketUser: authorizeSocketUser(d.listeners.socket[0].Addr().String(), os.Getuid()),
		PartialStatus:       d.adminServer.PartialStatus,
		RegisterAdmin:       api.LogAdministration(d.log, d.registerAdmin),
		Tracer:              d.tracer(),
		Logger:              d.log, Registerer: d.registry, Gatherer: d.registry,
		Snapshot:           d.snapshot,
		CertificateRevoked: d.pki.Revoked, OnRefusedConnection: d.auditRefused(listenerClient),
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
	for _, l := range d.listeners.socket {
		d.supervise(run, "listener "+listenerSocket, func(context.Context) error { return d.server.ServeSocket(l.borrow()) })
	}
	for _, l := range d.listeners.client() {
		d.serveClients(run, l)
	}
	for _, l := range d.listeners.metrics() {
		d.serveMetrics(run, l)
	}
	if err := d.openCA(); err != nil {
		return err
	}
	d.superviseRevocation(run)
	for _, l := range d.listeners.ca() {
		d.serveCA(run, l)
	}
	d.supervise(run, "listeners opened by a reload", d.serveOpened)
	d.supervise(run, "certificate renewal", d.pki.Run)
	d.supervise(run, "CA rotation", func(ctx context.Context) error {
		return d.node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) error { return d.pki.RunRotation(ctx, caMembers{d}) })
	})
	attrs := []any{"name", d.config().Name}
	for _, l := range []struct{ name, address string }{{"peer", d.listenAddresses().Peer}, {"ca", d.listenAddresses().Ca}} {
		if l.address != "" {
			attrs = append(attrs, l.name, l.address)
		}
	}
	for _, l := range d.listeners.metrics() {
		attrs = append(attrs, "metrics", l.Addr())
	}
	d.log.Info("ready", append(attrs, "socket", d.listeners.socket[0].Addr(), "client", d.listeners.client()[0].Addr())...)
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

func (d *Daemon) serveClients(run context.Context, l *reusableListener) {
	d.supervise(run, "listener "+listenerClient, func(context.Context) error {
		if err := d.server.ServeTLS(l.borrow(), d.pki.ClientListenerTLS()); !l.retired.Load() {
			return err
		}
		return nil
	})
}

// serveMetrics serves a metrics listener. It warns if other machines can reach
// it, because clients need no certificate.
func (d *Daemon) serveMetrics(run context.Context, l *reusableListener) {
	if a, ok := l.Addr().(*net.TCPAddr); !ok || !a.IP.IsLoopback() {
		d.log.Warn("listen-metrics is not on loopback: everybody who can connect reads metrics and health, without encryption or a certificate; restrict access with a firewall",
			"address", l.Addr())
	}
	d.supervise(run, "listener "+listenerMetrics, func(context.Context) error {
		serve := d.server.ServeMetrics
		if d.agent != nil {
			serve = d.agent.ServeMetrics
		}
		if err := serve(l.borrow()); !l.retired.Load() {
			return err
		}
		return nil
	})
}

// openedListener is a listener that a reload has opened.
type openedListener struct {
	name     string
	listener *reusableListener
}

// serveOpened serves the listeners that reloads open.
func (d *Daemon) serveOpened(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case o := <-d.opened:
			switch o.name {
			case listenerCA:
				d.serveCA(ctx, o.listener)
			case listenerMetrics:
				d.serveMetrics(ctx, o.listener)
			case listenerAgent:
				d.serveLoopback(ctx, o.listener)
			default:
				d.serveClients(ctx, o.listener)
			}
		}
	}
}

// authorizeSocketUser returns the function that decides who may use the Unix
// socket: root, the daemon's own user, and members of the socket's group. All
// of them act as root of the cluster.
func authorizeSocketUser(path string, own int) func(uid uint32, gids []uint32) (state.Identity, error) {
	return func(uid uint32, gids []uint32) (state.Identity, error) {
		root := state.Identity{Root: true, Name: "root"}
		if uid == 0 || uid == uint32(own) {
			return root, nil
		}
		gid, err := socketGID(path)
		if err != nil {
			return state.Identity{}, fmt.Errorf("cannot read the socket's group: %w", err)
		}
		if slices.Contains(gids, gid) {
			return root, nil
		}
		return state.Identity{}, fmt.Errorf("uid %d is neither root nor in group %s: run as root, or join the group and log in again",
			uid, groupName(gid))
	}
}

func groupName(gid uint32) string {
	id := strconv.FormatUint(uint64(gid), 10)
	if g, err := user.LookupGroupId(id); err == nil {
		return g.Name
	}
	return id
}
