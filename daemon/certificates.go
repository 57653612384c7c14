// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/internal/credential"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/ca"
)

// openExistingCertificates opens the certificates of a member that has some. It
// needs no leader: the other members may be waiting for this one to form a
// quorum.
func (d *Daemon) openExistingCertificates() error {
	if !d.hasCertificates() {
		return nil
	}
	return d.openPKI(context.Background(), true)
}

// openExistingPeers opens the peer listener of a member that is not alone.
func (d *Daemon) openExistingPeers() error {
	d.adminServer = nil
	if d.pki == nil && d.hasOtherVoters() { // the ledger has the CA, but a read of it needs the others
		return fmt.Errorf("%w: %s is missing, and this member cannot connect to the others without it: copy the file from another member",
			ErrConfig, filepath.Join(d.pkiDir(), "ca.json"))
	}
	if d.pki != nil && d.hasPeers() {
		d.openPeers()
	}
	return nil
}

// acceptPeers opens the peer listener if openExistingPeers has not.
func (d *Daemon) acceptPeers() error {
	if d.adminServer == nil {
		d.openPeers()
	}
	return nil
}

// openCertificates creates the CA and the first certificates of a new cluster.
func (d *Daemon) openCertificates(ctx context.Context) error {
	if d.pki != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return d.openPKI(ctx, false)
}

func (d *Daemon) pkiDir() string { return filepath.Join(d.dir.Path(), "pki") }

// hasCertificates reports whether an earlier start has created or loaded the CA.
func (d *Daemon) hasCertificates() bool {
	_, err := os.Stat(filepath.Join(d.pkiDir(), "ca.json"))
	return err == nil
}

func (d *Daemon) openPKI(ctx context.Context, offline bool) error {
	key, err := credential.Path(credential.ClusterKey)
	if err != nil {
		return err
	}
	d.pki, err = pki.Open(ctx, pki.Config{
		Dir:       d.pkiDir(),
		ClusterID: d.dir.ClusterID(),
		MemberID:  d.dir.MemberID(),
		Name:      d.config().Name,
		Hosts:     d.config().CertificateHosts(d.listeners.CertificateHost(d.config(), d.advertisedWith(d.config()))),
		MemberTTL: d.config().CertTTL,
		Offline:   offline,
		Removed:   d.machine.Removed,

		Credential:      key,
		Members:         d.memberIDs,
		FetchClusterKey: d.fetchKey,

		Ledger:  ledger{d},
		Replica: localLedger{d.machine},
		Logger:  d.log, Registerer: d.registry,
	})
	if diagnosis.IsAny(err, pki.ErrClusterKey, pki.ErrLocked, pki.ErrName, pki.ErrTTL, pki.ErrFormat) {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	return err
}

func (d *Daemon) openCA() (err error) {
	d.ca, err = ca.New(ca.Config{
		Authority: d.pki, Version: d.version, Policy: d.config().ACMEPolicy(),
		Handlers: map[string]http.Handler{ca.LoginPrefix: d.newLoginHandler()},
		Logger:   d.log, Registerer: d.registry,
	})
	return err
}

func (d *Daemon) serveCA(run context.Context, l *listen.Listener) {
	d.supervise(run, "listener "+listen.CA, func(ctx context.Context) error { return d.ca.Serve(ctx, l.Borrow()) })
}

// newLoginHandler serves the login and the certificate renewal of remote users.
func (d *Daemon) newLoginHandler() http.Handler {
	return ca.NewLogin(d.pki, d.clientEndpoints, d.log)
}

// clientEndpoints returns the client URLs of all known members.
func (d *Daemon) clientEndpoints() []string {
	var urls []string
	for _, record := range d.machine.Members() {
		if !record.Unstarted {
			urls = append(urls, record.ClientURLs...)
		}
	}
	return urls
}

// superviseRevocation starts the tasks that enforce and publish revocations.
func (d *Daemon) superviseRevocation(run context.Context) {
	d.supervise(run, "revocations", d.pki.FollowRevocations)
	d.supervise(run, "closing revoked connections", d.closeRevokedConnections)
	d.supervise(run, "member names in ACME certificates", func(ctx context.Context) error {
		return d.node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) error { return d.pki.GuardMemberNames(ctx) })
	})
	d.supervise(run, "CRL publication", func(ctx context.Context) error {
		return d.node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) error { return d.pki.PublishCRLs(ctx) })
	})
}

// connectionCloser is a server that can close connections by their certificate.
type connectionCloser interface {
	CloseRevoked(revoked func(*x509.Certificate) bool)
}

// closeRevokedConnections closes the connections of revoked certificates and of
// removed members as soon as this member's state contains the revocation or
// removal.
func (d *Daemon) closeRevokedConnections(ctx context.Context) error {
	servers := []connectionCloser{d.server, d.ca}
	if d.peers != nil {
		servers = append(servers, d.peers)
	}
	for {
		revoked, removed := d.pki.RevocationsChanged(), d.machine.MembersChanged()
		for _, s := range servers {
			s.CloseRevoked(d.pki.Revoked)
		}
		if d.peers != nil {
			d.peers.ReleaseRemoved(d.machine.Removed)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
		case <-removed:
		}
	}
}

// auditRefused returns a callback that records refused connections in the audit
// log.
func (d *Daemon) auditRefused(listener string) func(reason, remote string, err error) {
	authority := d.pki // a restart replaces d.pki
	return func(reason, remote string, err error) {
		authority.AuditDenial(context.Background(), audit.Denial{Listener: listener, Reason: reason, Remote: remote, Err: err})
	}
}

// caMembers are the members that a CA rotation waits for: all in raft's
// configuration, running or not. A member that joins later starts with the new
// CA.
type caMembers struct{ *Daemon }

var _ pki.Members = caMembers{}

func (m caMembers) IDs() []uint64 {
	var ids []uint64
	for _, s := range m.node.Members() {
		ids = append(ids, s.ID)
	}
	return ids
}

// Changed returns a channel that is closed at the next change of the member
// registry.
func (m caMembers) Changed() <-chan struct{} { return m.machine.MembersChanged() }
