// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/cleatd/cleat/api/internal/admission"
	"github.com/cleatd/cleat/auth"
	"github.com/cleatd/cleat/state"
)

// The identity is determined for each request, because authentication can be
// enabled, and tokens can expire, while a connection is open. A token takes
// precedence over the connection's identity: on the Unix socket it lets root
// act as a user. Without a token the identity is that of the connection,
// through the gateway too; etcd's gateway connects with the server's own
// certificate instead.

// tokens is the part of *auth.Tokens that requests need.
type tokens interface {
	User(d auth.Digest, index uint64) (name string, ok bool)
}

// authorizer decides who sends a request, and whether they may.
type authorizer struct {
	*replica
	tokens   tokens
	jwt      *auth.JWT // nil: tokens are simple tokens
	permits  *permits
	rootOnly atomic.Bool // see Server.RestrictAdministration
}

// identify returns the identity of a request. Before the replay the rules may
// grant permissions that this member had already withdrawn, so it waits for the replay
// as long as a write waits for a leader. It fails with auth.ErrToken, or with an
// error of sync.
func (a *authorizer) identify(ctx context.Context, from *admission.Peer) (state.Identity, error) {
	if a.replaying() && !isLocalAdmin(ctx, from) {
		if err := a.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
	}
	return a.identifyLocally(ctx, from)
}

// isLocalAdmin reports whether a request has all permissions, whatever the rules are.
func isLocalAdmin(ctx context.Context, from *admission.Peer) bool {
	if !from.Identity.Root {
		return false
	}
	_, given := requestToken(ctx)
	return !given
}

// identifyLocally is identify with rules that may be older than the replay. It
// syncs only if the token is newer than this member's state.
func (a *authorizer) identifyLocally(ctx context.Context, from *admission.Peer) (state.Identity, error) {
	rules := a.machine.Rules()
	if !rules.Enabled {
		return from.Identity, nil
	}
	if token, given := requestToken(ctx); given {
		id, err := a.tokenIdentity(ctx, token, rules)
		if err == nil {
			noteTokenUser(ctx, id.Name)
		}
		return id, err
	}
	id := from.Identity
	if !id.Root {
		id.Revision = rules.Revision
	}
	return id, nil
}

// requireUser is identify for requests that every user may send, but nobody
// else.
func (a *authorizer) requireUser(ctx context.Context, from *admission.Peer) (state.Identity, error) {
	id, err := a.identify(ctx, from)
	if err != nil {
		return id, err
	}
	return id, a.machine.Rules().CheckAuthenticated(auth.Caller(id))
}

// requireUserLocally is requireUser for requests that must work without a quorum,
// and before the replay.
func (a *authorizer) requireUserLocally(ctx context.Context, from *admission.Peer) error {
	id, err := a.identifyLocally(ctx, from)
	if err != nil {
		return err
	}
	return a.machine.Rules().CheckAuthenticated(auth.Caller(id))
}

// identifyAdmin is identify for administrative requests.
func (a *authorizer) identifyAdmin(ctx context.Context, from *admission.Peer) (state.Identity, error) {
	id, err := a.identify(ctx, from)
	if err != nil {
		return id, err
	}
	return id, a.checkAdmin(a.machine.Rules(), id)
}

// confirmAdmin is identifyAdmin for changes of the membership. The state does not
// authorize them again when it applies them, so a member that lags must not
// decide by its own rules. waitError is that of syncWith.
func (a *authorizer) confirmAdmin(ctx context.Context, c call, waitError func(context.Context, error) error) error {
	if isLocalAdmin(ctx, c.caller) {
		return nil
	}
	if err := a.syncWith(ctx, c.start, waitError); err != nil {
		return err
	}
	_, err := a.identifyAdmin(ctx, c.caller)
	return err
}

// awaitRules is awaitReplay for requests that need no quorum otherwise. They
// fail early and with the reason, where identify would time out.
func (a *authorizer) awaitRules(ctx context.Context, from *admission.Peer) error {
	if isLocalAdmin(ctx, from) {
		return nil
	}
	return a.awaitReplay(ctx)
}

// adminOnly wraps a handler that only administrators may call.
func adminOnly[P any](a *authorizer, handle func(context.Context, call, P) (any, error)) func(context.Context, call, P) (any, error) {
	return func(ctx context.Context, c call, r P) (any, error) {
		if err := a.awaitRules(ctx, c.caller); err != nil {
			return nil, err
		}
		if _, err := a.identifyAdmin(ctx, c.caller); err != nil {
			return nil, err
		}
		return handle(ctx, c, r)
	}
}

func (a *authorizer) adminOnlyStream(handle func(*rpcStream) error) func(*rpcStream) error {
	return func(stream *rpcStream) error {
		if err := a.awaitRules(stream.ctx, stream.caller); err != nil {
			return err
		}
		if _, err := a.identifyAdmin(stream.ctx, stream.caller); err != nil {
			return err
		}
		return handle(stream)
	}
}

// requestToken returns the token of a request: from "token" for gRPC, from
// "authorization" for the gateway.
func requestToken(ctx context.Context) (token string, given bool) {
	for _, key := range []string{rpctypes.TokenFieldNameGRPC, rpctypes.TokenFieldNameSwagger} {
		if stated := metadata.ValueFromIncomingContext(ctx, key); len(stated) > 0 {
			return strings.TrimPrefix(stated[0], "Bearer "), true
		}
	}
	return "", false
}

func (a *authorizer) tokenIdentity(ctx context.Context, token string, rules *auth.Rules) (state.Identity, error) {
	if a.jwt != nil {
		c, err := a.jwt.Caller(token)
		return state.Identity(c), err
	}
	digest, index, ok := auth.ParseToken(token)
	if !ok {
		return state.Identity{}, auth.ErrInvalidToken
	}
	// The order of these reads matters. A token exists before its entry counts
	// as applied, so the applied index is read first. And the rules are read
	// before the token, which is deleted with its user: under later rules the
	// name may belong to somebody else.
	ahead := index > a.machine.AppliedIndex()
	name, known := a.tokens.User(digest, index)
	if !known && ahead {
		// The client logged in at a member that is ahead of this one.
		if err := a.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
		rules = a.machine.Rules()
		name, known = a.tokens.User(digest, index)
	}
	if !known {
		return state.Identity{}, auth.ErrInvalidToken
	}
	return state.Identity{Name: name, Revision: rules.Revision}, nil
}
