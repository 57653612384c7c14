// SPDX-License-Identifier: Apache-2.0

// Package outside fits the client port into a PKI other than the cluster's. It admits the
// clients of outside CAs, and serves an outside certificate.
//
//	client's chain ── cluster CA ──┬── accepted, or refused as its own
//	                               └── unknown ── trusted-ca-file ── revoked? ── trusted-ca-users ── user
//
// The invariant: only the client port asks this package, and only about a certificate
// that the cluster CA did not sign. So an outside certificate never passes as a member's.
//
// Each member reads its own files, and reads them again when they change. Members report a
// digest of their trust, by which cleatctl status finds a difference. Package pki
// replicates the revocations, and package api closes the connections.
//
// A [ClientMonitor] reports the clients of any CA that are about to lose their access to the port.
package outside

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
)

// Config has the settings of the client port. The zero value uses only the cluster CA.
type Config struct {
	CAFiles           []string
	Users             []string // see CheckRules
	CRLFile           string
	CertFile, KeyFile string // an empty KeyFile stands for CertFile
	MinVersion        uint16 // of TLS; 0: that of the cluster
}

// Cluster is the part of *pki.Authority that the port needs.
type Cluster interface {
	ClientListenerTLS() *tls.Config
	RevokedOutside(*x509.Certificate) bool
	IsOwnCA(*x509.Certificate) bool
}

// Port decides about the TLS handshakes of the client port. It is safe for concurrent use.
type Port struct {
	cluster Cluster
	log     *slog.Logger
	changed chan struct{}

	mu      sync.Mutex // held while current is replaced
	current atomic.Pointer[version]

	intermediates recentCAs // of verified chains
}

// version is a configuration with the content of its files. It is immutable.
type version struct {
	Config
	sources []source // in the order of the settings
}

// Open reads the files. It does not fail if one is bad, because the quorum needs this
// member: the port refuses the clients that depend on the file until it is corrected.
func Open(c Config, cluster Cluster, log *slog.Logger) *Port {
	p := &Port{cluster: cluster, log: log, changed: make(chan struct{}, 1)}
	p.current.Store(new(version))
	p.Configure(c)
	return p
}

// Check returns an error for each file of next that is bad, unless old names it too.
func Check(old, next Config) (errs []error) {
	for _, s := range sourcesOf(next) {
		if !slices.ContainsFunc(sourcesOf(old), s.same) {
			s.load()
			if s.err != nil {
				errs = append(errs, s.err)
			}
		}
	}
	return errs
}

// Configure applies valid settings, and reads all files again.
func (p *Port) Configure(c Config) {
	p.mu.Lock()
	defer p.mu.Unlock()
	old, sources := p.current.Load().sources, sourcesOf(c)
	for i := range sources {
		if at := slices.IndexFunc(old, sources[i].same); at >= 0 {
			sources[i].status = old[at].status
		}
		p.reload(&sources[i])
	}
	p.publish(&version{c, sources})
}

// Run follows the changes of the files until ctx is done. It polls, since the kubelet
// replaces a link above the files, and NFS has no inotify.
func (p *Port) Run(ctx context.Context) error {
	for range backoff.Ticks(ctx, pollInterval) {
		p.poll()
	}
	return nil
}

func (p *Port) poll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	old := p.current.Load()
	next := &version{old.Config, slices.Clone(old.sources)}
	for i := range next.sources {
		if s := &next.sources[i]; s.due() {
			p.reload(s)
		}
	}
	p.publish(next)
}

func (p *Port) reload(s *source) {
	before := s.status
	s.load()
	switch {
	case s.err == nil && (s.content != before.content || before.err != nil):
		p.log.Info("file loaded", "setting", s.setting, "file", s.paths[0])
	case s.err != nil && (before.err == nil || before.err.Error() != s.err.Error()):
		p.log.Warn("file not loaded", "cause", s.err, "effect", s.effect())
	}
}

func (p *Port) publish(next *version) {
	if p.current.Swap(next).digest() != next.digest() {
		select {
		case p.changed <- struct{}{}:
		default:
		}
	}
}

// Changed receives a value when the trust has changed. Only one goroutine may use it.
func (p *Port) Changed() <-chan struct{} { return p.changed }

// Digest is the same on members that admit the same clients. It is empty if no outside CA
// is configured.
func (p *Port) Digest() string { return p.current.Load().digest() }

// cipherSuites are those of TLS 1.2 with forward secrecy and authenticated encryption.
var cipherSuites = []uint16{
	tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
	tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
}

// TLS returns the configuration of the listener, which follows the settings and the files.
// It accepts only the cluster's certificates; the listener passes the others to Admit.
func (p *Port) TLS() *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		config, v := p.cluster.ClientListenerTLS(), p.current.Load()
		config.MinVersion, config.CipherSuites = cmp.Or(v.MinVersion, config.MinVersion), cipherSuites
		own, err := config.GetCertificate(hello)
		if pair := v.find(certSetting).pair; pair != nil && !needsMember(hello, pair.Leaf, own.Leaf) {
			config.GetCertificate, config.Certificates = nil, []tls.Certificate{*pair}
		}
		return config, err
	}}
}

// needsMember reports whether the client asks for the member's certificate, or for a name
// that only that one has. OpenSSL, unlike Go, accepts a common name in place of DNS names.
func needsMember(hello *tls.ClientHelloInfo, outside, member *x509.Certificate) bool {
	name := hello.ServerName
	fits := outside.VerifyHostname(name) == nil || len(outside.DNSNames) == 0 && strings.EqualFold(outside.Subject.CommonName, name)
	return slices.Contains(hello.SupportedProtos, certificate.MemberProtocol) || !fits && member.VerifyHostname(name) == nil
}

// find returns the last good content of a setting with one source; it may be empty.
func (v *version) find(setting string) *content {
	for _, s := range v.sources {
		if s.setting == setting && s.content != nil {
			return s.content
		}
	}
	return new(content)
}
