// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api"
	"github.com/cleatd/cleat/pki/outside"
)

// clientReports tells the status what the client server knows. Other members may ask for the status
// before this one serves clients; there is nothing to report until then.
type clientReports struct {
	server  late[*api.Server]
	monitor late[*outside.ClientMonitor]
}

// isFarBehind reports whether the member turns clients away because it lags behind its leader.
func (c *clientReports) isFarBehind() bool {
	server := c.server.get()
	return server != nil && server.Standing() == api.Behind
}

// limits returns the use of the teams' limits.
func (c *clientReports) limits() []*admin.LimitUse {
	if server := c.server.get(); server != nil {
		return server.ReportedLimits()
	}
	return nil
}

// wildcardNotices reports the connected clients from which a wildcard withholds the role root.
func (c *clientReports) wildcardNotices(port *outside.Port) []*admin.Notice {
	if server := c.server.get(); server != nil {
		return port.AdministratorNotices(server.WildcardAdministrators())
	}
	return nil
}

// certificateNotices reports problems with the certificates and handshakes of clients.
func (c *clientReports) certificateNotices() []*admin.Notice {
	if monitor := c.monitor.get(); monitor != nil {
		return monitor.Notices()
	}
	return nil
}
