// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"slices"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/clienttls"
	"github.com/cleatd/cleat/daemon/internal/listen"
	"github.com/cleatd/cleat/pki"
)

// monitorClients starts to report the certificates and handshakes of the server's clients. It
// must be called before the server has a TLS listener.
func (m *member) monitorClients() error {
	monitor := clienttls.New(m.server.Connections, m.pki, m.Log)
	m.clients.Store(monitor)
	return m.Registry.Register(monitor)
}

func (m *member) onRefusedClient(reason, remote string, err error) {
	m.clients.Load().Refused(reason, remote, err)
	auditRefused(m.pki, listen.Client)(reason, remote, err)
}

// clientNotices returns none until the member serves clients; other members may ask before.
func (m *member) clientNotices() []*admin.Notice {
	if monitor := m.clients.Load(); monitor != nil {
		return monitor.Notices()
	}
	return nil
}

// hasOwnClients reports whether the audit log has a valid client certificate that an
// administrator has issued. Logins do not count: cleatctl and agents accept the member anyway.
func (m *member) hasOwnClients() bool {
	all, _ := m.pki.Issuances() // without them, status gives a warning that it might have omitted
	return slices.ContainsFunc(all, func(i pki.Issuance) bool {
		return i.Profile == pki.Client && i.ByAdministrator() && !i.Revoked && time.Now().Before(i.NotAfter)
	})
}
