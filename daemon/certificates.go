// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/outside"
)

// certificates are a member's CA, and the certificates and outside CAs of its client port.
type certificates struct {
	process *process.Process
	machine *state.Machine

	ledger    ledger
	authority *pki.Authority
	port      *outside.Port
}

// openCertificates loads the member's certificates, and creates the CA of a new cluster. If offline
// is set, it needs no leader, and view may still be unset.
func openCertificates(
	ctx context.Context, t *process.Tasks, machine *state.Machine, view *late[cluster.View], offline bool,
) (*certificates, error) {
	config, err := t.PKIConfig()
	if err != nil {
		return nil, err
	}
	c := &certificates{process: t.Process, machine: machine, ledger: ledger{machine, view}}
	config.Offline = offline
	config.Ledger, config.Replica = c.ledger, localLedger{machine}
	config.Removed, config.RemovedChanged = machine.Removed, machine.MembersChanged
	config.ConfirmedTime = machine.ConfirmedTime
	config.Members = func() []uint64 { return view.get().MemberIDs() }
	config.Replaying = func() bool { return view.get().Node.Status().Replaying }
	config.FetchClusterKey = func(ctx context.Context, r pki.ClusterKeyRequest) ([]byte, error) {
		return fetchKey(ctx, view.get(), r)
	}
	c.authority, err = pki.Open(ctx, config)
	if process.IsAny(err, pki.ErrClusterKey, pki.ErrLocked, pki.ErrName, pki.ErrTTL, pki.ErrFormat) {
		return nil, fmt.Errorf("%w: %w", ErrConfig, err)
	}
	if err != nil {
		return nil, err
	}
	c.port = outside.Open(process.OutsideConfig(t.Config()), c.authority, t.Log)
	c.port.Register(t.Registry)
	return c, nil
}

func (c *certificates) hasRootRole(user string) bool { return c.machine.Rules().HasRole(user, "root") }

// describeAccess adds what this member's settings change for the clients of a source.
func (c *certificates) describeAccess(found *admin.FollowInventory) {
	found.TrustedCaUsers = c.process.Config().TrustedCAUsers
	found.RestrictsAdministration = c.process.Config().Administrators == settings.RootAdministrator
	users := c.machine.Rules().Users()
	administrators := slices.DeleteFunc(users, func(user string) bool { return !c.hasRootRole(user) })
	for _, n := range c.port.AdministratorNotices(administrators) {
		found.WildcardAdministrators = append(found.WildcardAdministrators, n.What+"; "+n.Advice)
	}
}

// followOutsideFiles polls only while the settings name a file.
func (c *certificates) followOutsideFiles(ctx context.Context) error {
	names := []string{"trusted-ca-file", "cert-file"}
	return c.process.Settings.Run(ctx, names, func(ctx context.Context, config *settings.Config) error {
		if len(config.TrustedCAFiles) == 0 && config.CertFile == "" {
			return nil
		}
		return c.port.Run(ctx)
	})
}

// hasOwnClients reports whether the audit log has a valid client certificate that an
// administrator has issued. Logins do not count: cleatctl and agents accept the member anyway.
func (c *certificates) hasOwnClients() bool {
	all, _ := c.authority.Issuances() // without them, status gives a warning that it might have omitted
	return slices.ContainsFunc(all, func(i pki.Issuance) bool {
		return i.Profile == pki.Client && i.ByAdministrator() && !i.Revoked && time.Now().Before(i.NotAfter)
	})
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
