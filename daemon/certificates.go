// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/cluster"
	"github.com/cleatd/cleat/daemon/internal/diagnosis"
	"github.com/cleatd/cleat/daemon/internal/outside"
	"github.com/cleatd/cleat/daemon/internal/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/ca"
	"github.com/cleatd/cleat/state"
)

// openExistingCertificates opens the certificates of a member that has some. It
// needs no leader: the other members may be waiting for this one to form a
// quorum.
func (m *member) openExistingCertificates() error {
	if _, err := os.Stat(filepath.Join(m.PKIDir(), "ca.json")); err != nil {
		return nil // no earlier start has created or loaded the CA
	}
	return m.openPKI(context.Background(), true)
}

// openExistingPeers opens the peer listener of a member that is not alone.
func (m *member) openExistingPeers() error {
	if m.pki == nil && m.view.HasOtherVoters() { // the ledger has the CA, but a read of it needs the others
		return settings.Refusef("%s is missing, and this member cannot connect to the others without it: "+
			"run cleatctl member remove and cleatctl invite on another member, "+
			"and cleatd join with the printed arguments here",
			filepath.Join(m.PKIDir(), "ca.json"))
	}
	if m.pki != nil && m.HasPeers(m.node) {
		m.openPeers()
	}
	return nil
}

// acceptPeers opens the peer listener if openExistingPeers has not.
func (m *member) acceptPeers() error {
	if m.adminServer == nil {
		m.openPeers()
	}
	return nil
}

// openCertificates creates the CA and the first certificates of a new cluster.
func (m *member) openCertificates(ctx context.Context) error {
	if m.pki != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, cluster.StartTimeout)
	defer cancel()
	return m.openPKI(ctx, false)
}

func (m *member) openPKI(ctx context.Context, offline bool) error {
	c, err := m.PKIConfig()
	if err != nil {
		return err
	}
	c.Offline, c.Ledger, c.Replica = offline, ledger{m}, localLedger{m.machine}
	c.Removed, c.RemovedChanged, c.ConfirmedTime = m.machine.Removed, m.machine.MembersChanged, m.machine.ConfirmedTime
	c.Members = func() []uint64 { return m.view.MemberIDs() } // m.view is set later
	c.Replaying = func() bool { return m.view.Node.Status().Replaying }
	c.FetchClusterKey = func(ctx context.Context, r pki.ClusterKeyRequest) ([]byte, error) {
		return fetchKey(ctx, m.view, r)
	}
	m.pki, err = pki.Open(ctx, c)
	if diagnosis.IsAny(err, pki.ErrClusterKey, pki.ErrLocked, pki.ErrName, pki.ErrTTL, pki.ErrFormat) {
		return fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if err != nil {
		return err
	}
	m.port = outside.Open(process.OutsideConfig(m.Config()), m.pki, m.Log)
	m.port.Register(m.Registry)
	return nil
}

func (m *member) hasRootRole(user string) bool { return m.machine.Rules().HasRole(user, "root") }

// wildcardNotices reports the connected clients from which a wildcard withholds the role root.
// There are none until the member serves clients; other members may ask before.
func (m *member) wildcardNotices() []*admin.Notice {
	if server := m.activity.server.Load(); server != nil {
		return m.port.AdministratorNotices(server.WildcardAdministrators())
	}
	return nil
}

// describeAccess adds what this member's settings change for the clients of a source.
func (m *member) describeAccess(found *admin.FollowInventory) {
	found.TrustedCaUsers = m.Config().TrustedCAUsers
	found.RestrictsAdministration = m.Config().Administrators == settings.RootAdministrator
	users := m.machine.Rules().Users()
	administrators := slices.DeleteFunc(users, func(user string) bool { return !m.hasRootRole(user) })
	for _, n := range m.port.AdministratorNotices(administrators) {
		found.WildcardAdministrators = append(found.WildcardAdministrators, n.What+"; "+n.Advice)
	}
}

// followOutsideFiles polls only while the settings name a file.
func (m *member) followOutsideFiles(ctx context.Context) error {
	names := []string{"trusted-ca-file", "cert-file"}
	return m.Settings.Run(ctx, names, func(ctx context.Context, c *settings.Config) error {
		if len(c.TrustedCAFiles) == 0 && c.CertFile == "" {
			return nil
		}
		return m.port.Run(ctx)
	})
}

func (m *member) openCA() (err error) {
	login := ca.NewLogin(m.pki, func() []string { return clientEndpoints(m.machine) }, m.Log)
	m.ca, err = ca.New(ca.Config{
		Authority: m.pki, Version: m.version, Policy: m.Config().ACMEPolicy(),
		Handlers: map[string]http.Handler{ca.LoginPrefix: login},
		Logger:   m.Log, Registerer: m.Registry,
	})
	return err
}

func clientEndpoints(machine *state.Machine) []string {
	var urls []string
	for _, record := range machine.Members() {
		if !record.Unstarted {
			urls = append(urls, record.ClientURLs...)
		}
	}
	return urls
}

// closeRevokedConnections closes the connections of revoked certificates and of
// removed members as soon as this member's state contains the revocation or
// removal, and those of outside CAs that are no longer trusted.
func (m *member) closeRevokedConnections(ctx context.Context) error {
	for {
		revoked, removed := m.pki.RevocationsChanged(), m.machine.MembersChanged()
		m.server.CloseRevoked(m.pki.RevokedClient)
		m.ca.CloseRevoked(m.pki.Revoked)
		if m.peers != nil {
			m.peers.CloseRevoked(m.pki.Revoked)
			m.peers.ReleaseRemoved(m.machine.Removed)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
		case <-removed:
		case <-m.port.Changed():
		}
	}
}

func auditRefused(authority *pki.Authority, listener string) func(reason, remote string, err error) {
	return func(reason, remote string, err error) {
		authority.AuditDenial(context.Background(), audit.Denial{
			Listener: listener,
			Reason:   reason,
			Remote:   remote,
			Err:      err,
		})
	}
}

// caMembers are the members that a CA rotation waits for: all in raft's
// configuration, running or not. A member that joins later starts with the new
// CA.
type caMembers struct{ cluster.View }

var _ pki.Members = caMembers{}

func (m caMembers) IDs() []uint64 { return m.MemberIDs() }

// Changed returns a channel that is closed at the next change of the member
// registry.
func (m caMembers) Changed() <-chan struct{} { return m.Machine.MembersChanged() }
