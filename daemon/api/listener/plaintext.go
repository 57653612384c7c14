// SPDX-License-Identifier: Apache-2.0

package listener

import (
	"net"
	"net/http"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/internal/state"
)

// ServePlaintext serves the client port's services without TLS until Close, and then
// returns nil. Its callers have no name.
func (g *Group) ServePlaintext(l net.Listener) error {
	return g.serve(l, func(c net.Conn) {
		remote := ""
		if a, overTCP := c.RemoteAddr().(*net.TCPAddr); overTCP {
			remote = a.String()
		}
		from := g.config.Admission.NetworkPeer(state.Identity{}, remote)
		from.Trial = true
		g.handOffPlaintext(c, from, g.config.NetworkGRPC)
	})
}

// refuseRebinding refuses requests from a website whose name resolves to this machine.
// The browser takes them for the site's own, and without TLS no certificate tells it
// otherwise. A wildcard address is accepted, because test rigs dial what they listen on,
// and so is a health check without a host, which no browser sends.
func refuseRebinding(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if from, err := admission.HTTPPeerOf(r.Context()); err == nil && isPlaintextTCP(from) {
			if ip := accept.HostIP(r.Host); r.Host != "" && !ip.IsLoopback() && !ip.IsUnspecified() {
				http.Error(w, "cleat: use 127.0.0.1 or localhost as the host", http.StatusForbidden)
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

func isPlaintextTCP(from *admission.Peer) bool {
	return (from.Trial || from.Identity.Local) && from.Remote != ""
}
