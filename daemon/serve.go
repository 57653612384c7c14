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

	"github.com/cleatd/cleat/api"
	"github.com/cleatd/cleat/api/accesslog"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/daemon/internal/datadir"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/daemon/internal/tracing"
	"github.com/cleatd/cleat/daemon/settings"
)

func (m *member) serve(run context.Context) error {
	tokens, err := parseAuthToken(m.Config())
	if err != nil {
		return err
	}
	gatherer, err := m.exportStatus(run)
	if err != nil {
		return err
	}
	m.passwords = auth.NewPasswords(int(m.Config().BcryptCost))
	m.server, err = api.New(m.apiConfig(tokens, gatherer))
	if err != nil {
		return err
	}
	if err := m.monitorClients(); err != nil {
		return err
	}
	m.activity.server.Store(m.server)
	accesses, err := openAccessLog(m.Config(), m.Log)
	if err != nil {
		return err
	}
	m.replaceAccessLog(accesses)
	m.server.RestrictAdministration(m.Config().Administrators == settings.RootAdministrator)
	for _, l := range m.Listeners.Sockets() {
		m.Supervise(run, "listener "+listen.Socket, func(context.Context) error {
			return m.server.ServeSocket(l.Borrow())
		})
	}
	m.followStanding(run)
	m.serveListener = func(name string, l *listen.Listener) { m.serveOn(run, name, l) }
	m.serveNamed(listen.Client, listen.Metrics)
	if err := m.openCA(); err != nil {
		return err
	}
	m.Supervise(run, "revocations", m.pki.FollowRevocations)
	m.Supervise(run, "outside certificates", m.followOutsideFiles)
	m.Supervise(run, "renewals of clients", m.clients.Load().Run)
	m.Supervise(run, "closing revoked connections", m.closeRevokedConnections)
	m.superviseAsLeader(run, "member names in ACME certificates", m.pki.GuardMemberNames)
	m.superviseAsLeader(run, "CRL publication", m.pki.PublishCRLs)
	m.serveNamed(listen.CA)
	m.Supervise(run, "certificate renewal", m.pki.Run)
	m.superviseAsLeader(run, "CA rotation", func(ctx context.Context) error {
		return m.pki.RunRotation(ctx, caMembers{m.view})
	})
	m.logReady()
	return nil
}

func (m *member) apiConfig(tokens *auth.JWT, gatherer prometheus.Gatherer) api.Config {
	return api.Config{
		Node:                m.nodeForClients(),
		Machine:             m.machine,
		Hub:                 m.hub,
		LeaseKeeper:         m.keeper,
		ClusterID:           m.Dir.ClusterID(),
		MemberID:            m.Dir.MemberID(),
		Version:             m.version,
		Members:             m.members,
		ForwardToLeader:     m.keeper.forwardToLeader,
		OtherActivity:       m.activity.ofOthers,
		EstimateRemaining:   m.keeper.estimateRemaining,
		Passwords:           m.passwords,
		JWT:                 tokens,
		Standing:            m.initialStanding(),
		Limits:              m.limits(),
		EventBytes:          m.steps.EventBytes,
		NetworkOptions:      keepaliveOptions(m.Config()),
		MinLeaseTTL:         m.Config().MinLeaseTTL(),
		RequestTimeout:      m.Config().RequestTimeout(),
		StreamWorkers:       m.steps.StreamWorkers,
		ReserveSpace:        m.guard.AdmitWrite,
		DiskHasSpace:        m.guard.HasSpace,
		ShortMembers:        m.guard.Blocking,
		Deletes:             m.guard.Deletes(),
		AuthorizeSocketUser: listen.AuthorizeSocketUser(m.Listeners.SocketPath(), os.Getuid()),
		Hangs:               m.liveness.hangs,
		PartialStatus:       m.adminServer.PartialStatus,
		RegisterAdmin:       api.LogAdministration(m.Log, m.registerAdmin),
		Tracer:              m.tracing.Tracer(),
		Logger:              m.Log,
		Registerer:          m.Registry,
		Gatherer:            gatherer,
		Snapshot:            m.backups.Snapshot,
		LoadRevocations:     m.pki.LoadRevocations,
		CertificateRevoked:  m.pki.RevokedClient,
		AdmitOutside:        m.port.Admit,
		OnRefusedConnection: m.onRefusedClient,
	}
}

func (m *member) logReady() {
	open := m.Listeners.Status()
	attrs := []any{"name", m.Config().Name}
	for _, l := range []struct{ name, address string }{{"peer", open.Peer}, {"ca", open.Ca}} {
		if l.address != "" {
			attrs = append(attrs, l.name, l.address)
		}
	}
	for _, l := range m.Listeners.Named(listen.Metrics) {
		attrs = append(attrs, "metrics", l.Addr())
	}
	attrs = append(attrs, "socket", m.Listeners.SocketPath(), "client", m.Listeners.Named(listen.Client)[0].Addr())
	m.Log.Info("ready", attrs...)
	if m.IsTrial() { // test rigs wait for this line of etcd
		m.Log.Info("ready to serve client requests")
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

func (m *member) serveOn(run context.Context, name string, l *listen.Listener) {
	if m.shunsNetwork() && name != listen.Metrics {
		m.refuseConnections(run, name, l)
		return
	}
	switch name {
	case listen.Client:
		if m.IsTrial() {
			m.serveUntilRetired(run, name, l, m.server.ServePlaintext)
			return
		}
		m.serveUntilRetired(run, name, l, func(l net.Listener) error { return m.server.ServeTLS(l, m.port.TLS()) })
	case listen.Peer:
		m.peers.AddListener(l.Borrow())
	case listen.CA:
		m.Supervise(run, "listener "+name, func(ctx context.Context) error { return m.ca.Serve(ctx, l.Borrow()) })
	case listen.Metrics:
		m.serveMetrics(run, l, m.server.ServeMetrics)
	}
}

func (m *member) limits() api.Limits {
	c := m.Config()
	return api.Limits{
		MaxRequestBytes: int(c.MaxRequestBytes), MaxTxnOps: int(c.MaxTxnOps),
		WatchProgressInterval: c.WatchProgressInterval, QuotaBytes: max(c.QuotaBytes, 0),
		MemoryBytes: m.memoryBytes, MetricsUsers: int(c.MetricsUsers),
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

func (m *member) openTracing(ctx context.Context) (err error) {
	m.tracing, err = tracing.Open(ctx, m.Config(), m.version, m.Dir.MemberID(), m.Log)
	return err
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
func (m *member) replaceAccessLog(next *accesslog.Log) {
	m.server.SetAccessLog(next)
	if err := m.accessLog.Close(); err != nil {
		m.Log.Warn("cannot close the access log", "err", err)
	}
	m.accessLog = next
}
