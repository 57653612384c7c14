// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/admission"
)

// A local caller is one that a rule of this member has admitted, at the Unix socket or at
// listen-agent. Its identity has Local set, and never Root, so the admin API refuses it.
//
// Without authentication every caller has all keys, so a local caller then gets nothing:
//
//   - checkLocal refuses each call when it begins, and each response before it is sent.
//   - The state refuses its reads and commands by the rules that they meet. That covers a
//     request in flight, and a member that lags.
//   - Its permits are revoked, which cancels its watchers and its waits for locks.
//
// Its connection stays open, and works again once authentication is on.

var errRuleSuspended = status.Error(codes.PermissionDenied, "cleat: this member's rules give no access "+
	"while authentication is off; an administrator runs cleatctl auth enable")

// checkLocal returns why a local caller is not served now, or nil.
func (r *replica) checkLocal(from *admission.Peer) error {
	switch {
	case !from.Identity.Local:
		return nil
	case Standing(r.standing.current.Load()) == Superseded: // only the administrator gets its stale data
		return standingErrors[Superseded]
	case r.machine.Rules().Enabled:
		return nil
	}
	// A member that lacks the cluster's data may only lack the fact that authentication is on.
	return cmp.Or(replayError(r.node.Status()), r.withheld(false), errRuleSuspended)
}

// confineLocal applies checkLocal to the paths that the gateway does not serve, and withholds
// those below /debug/, as an agent does.
func (r *replica) confineLocal(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		from, err := admission.HTTPPeerOf(request.Context())
		path := request.URL.Path
		if err != nil || !from.Identity.Local || strings.HasPrefix(path, "/v3") {
			next.ServeHTTP(w, request)
		} else if strings.HasPrefix(path, "/debug/") {
			http.Error(w, admission.RootOnlyText, http.StatusForbidden)
		} else if err := r.checkLocal(from); err != nil {
			http.Error(w, status.Convert(err).Message(), http.StatusServiceUnavailable)
		} else {
			next.ServeHTTP(w, request)
		}
	})
}

// nameLocalUser tells a local caller as whom it acts, as an agent does.
func (c *caller) nameLocalUser(ctx context.Context) {
	if id := c.Peer.Identity; id.Local {
		_ = grpc.SetTrailer(ctx, metadata.Pairs(admin.AgentUserTrailer, id.Name)) // fails only outside of a call
	}
}

// ServeLoopback is ServeSocket for a TCP listener, whose callers act as Config.LoopbackUser.
func (s *Server) ServeLoopback(l net.Listener) error {
	s.start()
	return s.listeners.ServeLoopback(l)
}

// RecheckLocal closes the connections for which Config.AuthorizeSocketUser or
// Config.LoopbackUser has changed its result, except those of administrators.
func (s *Server) RecheckLocal() { s.listeners.RecheckLocal() }
