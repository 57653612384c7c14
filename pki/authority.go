// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/token"
)

const (
	identityFile = "member.pem"
	caFile       = "ca.json"
)

// Config configures an Authority.
type Config struct {
	Dir       string // holds cluster.key, member.pem and ca.json; created with mode 0700
	ClusterID uint64
	MemberID  uint64
	Name      string   // of this member; its certificate also names localhost, 127.0.0.1 and ::1
	Hosts     []string // further names and addresses under which others reach it

	MemberTTL time.Duration // 0: DefaultMemberTTL
	ClientTTL time.Duration // 0: DefaultClientTTL; for certificates requested without a TTL

	// Removed reports whether a member was removed from the cluster, so that it may
	// neither connect nor be connected to. It is called at every handshake and must
	// not block. Nil: none was removed. (The list of members would not do:
	// a member that lags behind does not know the newest ones, and must let them
	// bring it up to date.)
	Removed func(member uint64) bool
	// RemovedChanged returns a channel that is closed when the results of Removed may have
	// changed. If it is nil, PublishCRLs looks for removed members only at its start.
	RemovedChanged func() <-chan struct{}

	// Replaying reports whether Replica may be older than what this member has served, or
	// than its admission. CRL fails meanwhile. Nil: it never is.
	Replaying func() bool

	// Offline makes Open work without the ledger if Dir has what it needs, which is
	// so once this member has opened or joined the CA: the members of a cluster must
	// connect to each other before there is a quorum. Run records the certificate
	// later.
	Offline bool

	// Credential is the file of the systemd credential that contains the cluster
	// key, which is then not stored in Dir. "": there is none.
	Credential string

	// Members returns the voters and learners, which all need the cluster key. Nil:
	// this member alone. FetchClusterKey asks them for a key that this member lacks.
	// Nil: no other member can be asked.
	Members         func() []uint64
	FetchClusterKey func(context.Context, ClusterKeyRequest) ([]byte, error)

	// ConfirmedTime takes the reading of the clock, which may be ahead, and returns the
	// latest time that has certainly passed. Rotations and revocations use the result to
	// decide whether a certificate or a token has expired. Nil: the clock is trusted.
	ConfirmedTime func(now time.Time) time.Time

	Ledger     Ledger
	Replica    Replica               // nil: this member does not follow changes of the ledger
	Logger     *slog.Logger          // nil: none
	Registerer prometheus.Registerer // nil: none

	keyStore *clusterkey.Store // set by Open
}

// Authority is this member's view of the cluster CA, and its own certificate. It is
// safe for concurrent use.
type Authority struct {
	config  Config
	log     *slog.Logger
	metrics metrics

	// issuer is the current CA; never nil after Open. Written by Open and, under
	// saveMu, by applyCA and currentCA.Reopen.
	issuer atomic.Pointer[issuer]
	saveMu sync.Mutex // held while the CA or this member's certificate is replaced

	own     *renewer // this member's certificate
	audit   *audit.Log
	tokens  *token.Table
	oneTime *token.OneTime
	keys    *clusterkey.Keeper
	issued  *revocation.Registry
	revoked *revocation.Set
	crls    *revocation.Publisher
	trust   *trust
}

// Certificate is one of the certificates that this member uses.
type Certificate struct {
	Kind string // "root", "intermediate", "chain" or "member"
	*x509.Certificate
}

// Open creates the CA if the ledger has none. It creates this member's key and
// certificate if they are missing, corrupt, expired or for other host names.
//
// A member that cannot open the CA's keys keeps the certificate that it has, and is
// [Authority.Locked]; without a certificate the error is ErrClusterKey or ErrLocked.
// It is ErrName for a bad name or host, ErrTTL for a bad TTL, and ErrFormat for a CA
// that a newer version wrote.
func Open(ctx context.Context, c Config) (*Authority, error) {
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.ConfirmedTime == nil {
		c.ConfirmedTime = func(now time.Time) time.Time { return now }
	}
	if c.Members == nil {
		c.Members = func() []uint64 { return []uint64{c.MemberID} }
	}
	hosts, err := memberHosts(c.Name, c.Hosts)
	if err != nil {
		return nil, err
	}
	c.MemberTTL, err = profile.CheckTTL(c.MemberTTL, DefaultMemberTTL)
	if err != nil {
		return nil, fmt.Errorf("members: %w", err)
	}
	c.ClientTTL, err = profile.CheckTTL(c.ClientTTL, DefaultClientTTL)
	if err != nil {
		return nil, fmt.Errorf("clients: %w", err)
	}
	if err := durable.MkdirAll(c.Dir); err != nil {
		return nil, err
	}
	c.keyStore, err = clusterkey.OpenStore(c.Dir, c.Credential)
	if err != nil {
		return nil, err
	}
	a := &Authority{config: c, log: c.Logger}
	a.audit = audit.New(auditLedger{c.Ledger}, c.MemberID, c.Logger)
	a.keys = clusterkey.NewKeeper(clusterkey.Config{
		Store: c.keyStore, CA: currentCA{a}, Ledger: c.Ledger, Replica: c.Replica,
		MemberID: c.MemberID, Members: c.Members, Admitted: a.admittedMachines, Fetch: c.FetchClusterKey,
		Audit: a.audit, Logger: c.Logger,
	})
	a.tokens = token.NewTable(c.Ledger, currentCA{a}, a.audit)
	a.oneTime = token.NewOneTime(c.Ledger, currentCA{a}, a.audit)
	a.issued = revocation.NewRegistry(c.Ledger, currentCA{a}, a.tokens, a.audit, c.ConfirmedTime)
	a.crls = revocation.NewPublisher(a.issued, c.Replica, revocation.Removals{Has: c.Removed, Changed: c.RemovedChanged}, c.Logger)
	a.revoked, err = revocation.OpenSet(c.Dir, c.Replica, c.Logger)
	if err != nil {
		return nil, err
	}
	a.trust = &trust{cluster: c.ClusterID, ca: a.ca, revoked: a.revoked, isRemoved: c.Removed}
	i, err := openCA(ctx, c)
	if err != nil {
		return nil, err
	}
	a.metrics = newMetrics(c.Registerer)
	a.useIssuer(i)
	a.logCAState()
	a.own = &renewer{
		config: c, log: a.log, metrics: a.metrics, audit: a.audit, trust: a.trust, saveMu: &a.saveMu,
		recordPending: make(signal, 1), confirmPending: make(signal, 1), renewalChanged: make(signal, 1),
	}
	a.own.options.Store(&identityOptions{hosts, c.MemberTTL})
	if err := a.own.open(ctx); err != nil {
		return nil, err
	}
	return a, nil
}

// useIssuer makes the next handshakes and signatures use the issuer.
func (a *Authority) useIssuer(i *issuer) {
	a.issuer.Store(i)
	a.metrics.expires("root", i.root)
	a.metrics.expires("intermediate", i.firstIntermediateToExpire())
	locked := 0.0
	if i.locked != nil {
		locked = 1
	}
	a.metrics.locked.Set(locked)
}

// Issue signs a certificate for the key of the request and records it. The chain
// begins with the certificate and its intermediate, and leads to the roots that
// clients trust. ttl 0 is the default. The certificate expires with the CA at the latest.
//
// The error is ErrCertificateRequest, ErrPublicKey, ErrName, ErrTTL or ErrProfile if
// the request is refused. Any other error is the ledger's: the certificate may then
// be recorded, but nobody has it.
func (a *Authority) Issue(ctx context.Context, csr *x509.CertificateRequest, p Profile, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.issue(ctx, csr, p, ttl, "")
}

// IssueScheduled is Issue for a caller that replaces the certificate automatically.
func (a *Authority) IssueScheduled(ctx context.Context, csr *x509.CertificateRequest, p Profile, ttl time.Duration) ([]*x509.Certificate, error) {
	return a.issue(ctx, csr, p, ttl, scheduledDetail)
}

func (a *Authority) issue(ctx context.Context, csr *x509.CertificateRequest, p Profile, ttl time.Duration, detail string) ([]*x509.Certificate, error) {
	s, err := profile.CheckRequest(csr, p)
	if err != nil {
		return nil, err
	}
	ttl, err = profile.CheckTTL(ttl, a.config.ClientTTL)
	if err != nil {
		return nil, err
	}
	chain, err := a.issueDraft(ctx, func() (draft, error) { return a.signDraft(ctx, csr, p, s, ttl) })
	if err != nil {
		return nil, err
	}
	a.auditIssued(ctx, chain[0], audit.Event{Kind: audit.Issue, Message: "certificate issued", Detail: detail})
	return chain, nil
}

// ClusterID returns the ID of the cluster.
func (a *Authority) ClusterID() uint64 { return a.config.ClusterID }

// Bundle returns the roots that clients must trust, in PEM.
func (a *Authority) Bundle() []byte { return bytes.Clone(a.ca().bundle) }

// Certificates returns the certificates that this member uses. The first root and
// the first intermediate are those that issue; during a rotation there are several. The
// kind "chain" is a certificate between the first root and the first intermediate.
func (a *Authority) Certificates() []Certificate {
	i := a.ca()
	var out []Certificate
	for _, root := range i.roots {
		out = append(out, Certificate{"root", root})
	}
	for _, g := range i.generations {
		out = append(out, Certificate{"intermediate", g.intermediate})
	}
	for _, c := range i.between {
		out = append(out, Certificate{"chain", c})
	}
	return append(out, Certificate{"member", a.own.identity.Load().certificate.Leaf})
}

type metrics struct {
	start    *prometheus.GaugeVec
	expiry   *prometheus.GaugeVec
	renewals *prometheus.CounterVec
	issued   *prometheus.CounterVec
	locked   prometheus.Gauge
}

// newMetrics registers the metrics; r may be nil.
func newMetrics(r prometheus.Registerer) metrics {
	f := promauto.With(r)
	m := metrics{
		start: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "cleat_pki_certificate_start_timestamp_seconds",
			Help: "Start of the certificate's validity as a Unix time, by kind: root, intermediate, member.",
		}, []string{"kind"}),
		expiry: f.NewGaugeVec(prometheus.GaugeOpts{
			Name: "cleat_pki_certificate_expiry_timestamp_seconds",
			Help: "Expiry of the certificate as a Unix time, by kind: root, intermediate, member.",
		}, []string{"kind"}),
		renewals: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_pki_renewals_total",
			Help: "Renewals of this member's certificate, by result: ok, failed.",
		}, []string{"result"}),
		issued: f.NewCounterVec(prometheus.CounterOpts{
			Name: "cleat_pki_certificates_issued_total",
			Help: "Certificates that this member issued, by profile: peer, client, server.",
		}, []string{"profile"}),
		locked: f.NewGauge(prometheus.GaugeOpts{
			Name: "cleat_pki_locked",
			Help: "1 if the CA is locked at this member, which then issues no certificates.",
		}),
	}
	for _, result := range []string{"ok", "failed"} {
		m.renewals.WithLabelValues(result)
	}
	for p := range profile.Templates {
		m.issued.WithLabelValues(string(p))
	}
	return m
}

func (m metrics) expires(kind string, cert *x509.Certificate) {
	m.start.WithLabelValues(kind).Set(float64(cert.NotBefore.Unix()))
	m.expiry.WithLabelValues(kind).Set(float64(cert.NotAfter.Unix()))
}
