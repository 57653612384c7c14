// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/daemon/api/accesslog"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/pki/ca"
	"github.com/cleatd/cleat/pki/outside"
	"github.com/cleatd/cleat/watch"
)

// frontend is what a member serves to clients: etcd's API, the CA and the metrics.
type frontend struct {
	frontendParts

	// openTracing and serve set these. After an error, some are nil.
	tracing   *process.Tracing
	passwords *auth.Passwords
	server    *api.Server
	monitor   *outside.ClientMonitor
	accessLog *accesslog.Log // nil: none
	ca        *ca.Server
}

// frontendParts are the parts of the member that requests use.
type frontendParts struct {
	tasks        *tasks
	facts        lifecycle.Facts
	view         cluster.View
	storage      *storage
	certificates *certificates
	services     *services
	admin        *administration
	local        *localAccess
	activity     *activity
	hub          *watch.Hub
	liveness     *liveness
	clients      *clientReports // serve sets its fields
}

// newFrontend opens nothing. The caller must call shutdown, also after openTracing or serve has failed.
func newFrontend(parts frontendParts) *frontend { return &frontend{frontendParts: parts} }

func (f *frontend) openTracing(ctx context.Context) (err error) {
	f.tracing, err = process.OpenTracing(ctx, f.tasks.Config(), f.tasks.version, f.tasks.Dir.MemberID(), f.tasks.Log)
	return err
}

// serve starts to serve the listeners, and the tasks that maintain the certificates.
func (f *frontend) serve(run context.Context) error {
	tokens, err := parseAuthToken(f.tasks.Config())
	if err != nil {
		return err
	}
	gatherer, err := exportStatus(run, f.tasks.Tasks, f.view, f.admin.server)
	if err != nil {
		return err
	}
	f.passwords = auth.NewPasswords(int(f.tasks.Config().BcryptCost))
	f.server, err = api.New(f.apiConfig(tokens, gatherer))
	if err != nil {
		return err
	}
	// The monitor must exist before the server has a TLS listener.
	f.monitor = outside.NewClientMonitor(f.server.Connections, f.certificates.authority, f.tasks.Log)
	f.clients.monitor.set(f.monitor)
	if err := f.tasks.Registry.Register(f.monitor); err != nil {
		return err
	}
	f.clients.server.set(f.server)
	accesses, err := openAccessLog(f.tasks.Config(), f.tasks.Log)
	if err != nil {
		return err
	}
	f.replaceAccessLog(accesses)
	f.server.RestrictAdministration(f.tasks.Config().Administrators == settings.RootAdministrator)
	f.local.start(run, f.server)
	for _, l := range f.tasks.Listeners.Sockets() {
		f.tasks.Supervise(run, "listener "+listen.Socket, func(context.Context) error {
			return f.server.ServeSocket(l.Borrow())
		})
	}
	f.followStanding(run)
	f.tasks.serveListener = func(name string, l *listen.Listener) { f.serveOn(run, name, l) }
	f.tasks.serveNamed(listen.Client, listen.Metrics)
	if err := f.openCA(); err != nil {
		return err
	}
	f.serveCertificates(run)
	f.logReady()
	return nil
}

func (f *frontend) apiConfig(tokens *auth.JWT, gatherer prometheus.Gatherer) api.Config {
	return api.Config{
		Node:                f.nodeForClients(),
		Machine:             f.view.Machine,
		Hub:                 f.hub,
		LeaseKeeper:         f.services.keeper,
		ClusterID:           f.tasks.Dir.ClusterID(),
		MemberID:            f.tasks.Dir.MemberID(),
		Version:             f.tasks.version,
		Members:             f.services.members,
		ForwardToLeader:     f.services.keeper.forwardToLeader,
		OtherActivity:       f.activity.ofOthers,
		EstimateRemaining:   f.services.keeper.estimateRemaining,
		Passwords:           f.passwords,
		JWT:                 tokens,
		Standing:            f.initialStanding(),
		Limits:              f.limits(),
		EventBytes:          f.tasks.steps.EventBytes,
		NetworkOptions:      keepaliveOptions(f.tasks.Config()),
		MinLeaseTTL:         f.tasks.Config().MinLeaseTTL(),
		RequestTimeout:      f.tasks.Config().RequestTimeout(),
		StreamWorkers:       f.tasks.steps.StreamWorkers,
		ReserveSpace:        f.services.guard.AdmitWrite,
		DiskHasSpace:        f.services.guard.HasSpace,
		ShortMembers:        f.services.guard.Blocking,
		Deletes:             f.services.guard.Deletes(),
		AuthorizeSocketUser: f.local.authorize,
		LoopbackUser:        f.local.loopbackUser,
		Hangs:               f.liveness.hangs,
		PartialStatus:       f.admin.server.PartialStatus,
		RegisterAdmin:       api.LogAdministration(f.tasks.Log, f.admin.register),
		Tracer:              f.tracing.Tracer(),
		Logger:              f.tasks.Log,
		Registerer:          f.tasks.Registry,
		Gatherer:            gatherer,
		Snapshot:            f.services.backups.Snapshot,
		LoadRevocations:     f.certificates.authority.LoadRevocations,
		CertificateRevoked:  f.certificates.authority.RevokedClient,
		AdmitOutside:        f.certificates.port.Admit,
		OnRefusedConnection: f.onRefusedClient,
	}
}

func (f *frontend) nodeForClients() api.Node {
	if f.facts.Yielded {
		return leaderless{f.view.Node}
	}
	return f.view.Node
}

func (f *frontend) onRefusedClient(reason, remote string, err error) {
	f.monitor.Refused(reason, remote, err)
	auditRefused(f.certificates.authority, listen.Client)(reason, remote, err)
}

// shutdown stops serving. It cancels the requests that are still in flight when ctx is done.
func (f *frontend) shutdown(ctx context.Context) {
	if f.server != nil {
		f.server.Stop(ctx)
		f.replaceAccessLog(nil)
	}
	if f.tracing != nil {
		f.tracing.Close(ctx, f.tasks.stopTimeout/4) // after the last request
	}
	if f.ca != nil {
		f.ca.Close()
	}
}

func (f *frontend) logReady() {
	open := f.tasks.Listeners.Status()
	attrs := []any{"name", f.tasks.Config().Name}
	for _, l := range []struct{ name, address string }{{"peer", open.Peer}, {"ca", open.Ca}} {
		if l.address != "" {
			attrs = append(attrs, l.name, l.address)
		}
	}
	for _, l := range f.tasks.Listeners.Named(listen.Metrics) {
		attrs = append(attrs, "metrics", l.Addr())
	}
	attrs = append(attrs, "socket", f.tasks.Listeners.SocketPath())
	attrs = append(attrs, "client", f.tasks.Listeners.Named(listen.Client)[0].Addr())
	f.tasks.Log.Info("ready", attrs...)
	if f.tasks.IsTrial() { // test rigs wait for this line of etcd
		f.tasks.Log.Info("ready to serve client requests")
	}
}

func parseAuthToken(c *settings.Config) (*auth.JWT, error) {
	tokens, err := auth.ParseTokenSetting(c.TokenSetting())
	if errors.Is(err, os.ErrNotExist) { // callers of Open test for it, and SettingError hides the cause
		return nil, fmt.Errorf("%w: auth-token: %w", ErrConfig, err)
	}
	if err != nil {
		return nil, datadir.SettingError("auth-token", err)
	}
	return tokens, nil
}

func (f *frontend) serveOn(run context.Context, name string, l *listen.Listener) {
	if f.facts.Yielded && name != listen.Metrics {
		f.tasks.refuseConnections(run, name, l)
		return
	}
	switch name {
	case listen.Client:
		if f.tasks.IsTrial() {
			f.tasks.serveUntilRetired(run, name, l, f.server.ServePlaintext)
			return
		}
		f.tasks.serveUntilRetired(run, name, l, func(l net.Listener) error {
			return f.server.ServeTLS(l, f.certificates.port.TLS())
		})
	case listen.Peer:
		f.view.Peers.AddListener(l.Borrow())
	case listen.CA:
		f.tasks.Supervise(run, "listener "+name, func(ctx context.Context) error { return f.ca.Serve(ctx, l.Borrow()) })
	case listen.Metrics:
		f.tasks.serveMetrics(run, l, f.server.ServeMetrics)
	}
}

func (f *frontend) limits() api.Limits {
	c := f.tasks.Config()
	return api.Limits{
		MaxRequestBytes: int(c.MaxRequestBytes), MaxTxnOps: int(c.MaxTxnOps),
		WatchProgressInterval: c.WatchProgressInterval, QuotaBytes: max(c.QuotaBytes, 0),
		MemoryBytes: f.storage.memoryBytes, MetricsUsers: int(c.MetricsUsers),
	}
}

// keepaliveOptions translates the zeros of the settings, which gRPC would take for its defaults.
func keepaliveOptions(c *settings.Config) []grpc.ServerOption {
	pings := keepalive.ServerParameters{Time: c.KeepaliveInterval, Timeout: c.KeepaliveTimeout}
	if pings.Time == 0 || pings.Timeout == 0 {
		pings.Time = math.MaxInt64
	}
	policy := keepalive.EnforcementPolicy{
		MinTime:             max(c.KeepaliveMinTime, time.Nanosecond),
		PermitWithoutStream: c.KeepaliveIdlePings == "allow",
	}
	return []grpc.ServerOption{grpc.KeepaliveParams(pings), grpc.KeepaliveEnforcementPolicy(policy)}
}

// openAccessLog opens the log that the settings name; it is nil without one. A reload
// opens it anew, which is cheap, whether its settings have changed or not.
func openAccessLog(c *settings.Config, log *slog.Logger) (*accesslog.Log, error) {
	if c.AuditLog == "" {
		return nil, nil
	}
	rules, err := accesslog.ParseRules(c.AuditLogRules)
	if err == nil {
		var l *accesslog.Log
		l, err = accesslog.Open(c.AuditLog, rules, log)
		if err == nil {
			return l, nil
		}
	}
	return nil, datadir.SettingError("access-log", err)
}

// replaceAccessLog makes the server use another log, or none, and closes the one before.
func (f *frontend) replaceAccessLog(next *accesslog.Log) {
	f.server.SetAccessLog(next)
	if err := f.accessLog.Close(); err != nil {
		f.tasks.Log.Warn("cannot close the access log", "err", err)
	}
	f.accessLog = next
}
