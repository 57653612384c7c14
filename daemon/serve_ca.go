// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"net/http"

	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki/ca"
)

func (f *frontend) openCA() (err error) {
	endpoints := func() []string { return clientEndpoints(f.view.Machine) }
	login := ca.NewLogin(f.certificates.authority, endpoints, f.tasks.Log)
	f.ca, err = ca.New(ca.Config{
		Authority:  f.certificates.authority,
		Version:    f.tasks.version,
		Policy:     f.tasks.Config().ACMEPolicy(),
		Handlers:   map[string]http.Handler{ca.LoginPrefix: login},
		Logger:     f.tasks.Log,
		Registerer: f.tasks.Registry,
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

// serveCertificates serves the CA, and starts the tasks that renew, rotate and revoke certificates.
func (f *frontend) serveCertificates(run context.Context) {
	authority := f.certificates.authority
	f.tasks.Supervise(run, "revocations", authority.FollowRevocations)
	f.tasks.Supervise(run, "outside certificates", f.certificates.followOutsideFiles)
	f.tasks.Supervise(run, "renewals of clients", f.monitor.Run)
	f.tasks.Supervise(run, "closing revoked connections", f.closeRevokedConnections)
	f.superviseAsLeader(run, "member names in ACME certificates", authority.GuardMemberNames)
	f.superviseAsLeader(run, "CRL publication", authority.PublishCRLs)
	f.tasks.serveNamed(listen.CA)
	f.tasks.Supervise(run, "certificate renewal", authority.Run)
	f.superviseAsLeader(run, "CA rotation", func(ctx context.Context) error {
		return authority.RunRotation(ctx, caMembers{f.view})
	})
}

// closeRevokedConnections closes the connections of revoked certificates and of
// removed members as soon as this member's state contains the revocation or
// removal, and those of outside CAs that are no longer trusted.
func (f *frontend) closeRevokedConnections(ctx context.Context) error {
	authority := f.certificates.authority
	for {
		revoked, removed := authority.RevocationsChanged(), f.view.Machine.MembersChanged()
		f.server.CloseRevoked(authority.RevokedClient)
		f.ca.CloseRevoked(authority.Revoked)
		if f.view.Peers != nil {
			f.view.Peers.CloseRevoked(authority.Revoked)
			f.view.Peers.ReleaseRemoved(f.view.Machine.Removed)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-revoked:
		case <-removed:
		case <-f.certificates.port.Changed():
		}
	}
}

// superviseAsLeader supervises a task that runs whenever this member leads.
func (f *frontend) superviseAsLeader(run context.Context, name string, task func(context.Context) error) {
	f.tasks.Supervise(run, name, func(ctx context.Context) error {
		return f.view.Node.RunAsLeader(ctx, func(ctx context.Context, _ uint64) error { return task(ctx) })
	})
}
