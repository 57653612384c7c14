// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionalpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/cleatd/cleat/daemon/api/activity"
	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// This file decides who makes a call. The dispatcher identifies the caller when a call
// begins, and admission, the handler, the activity counters and the access log all
// get that one value.
//
//	connection ── peer (certificate, or uid at the socket) ──┐
//	                                                         ├── identify ── caller
//	metadata ──── token, if authentication is enabled ───────┘
//
// A token overrides the connection's identity: on the Unix socket it lets root act
// as a user. A call from the JSON gateway has the peer of its HTTP connection, whereas
// etcd's gateway connects with the server's own certificate.
//
// Identifying never fails a call, and does not wait for consensus. etcd reports a bad
// token only after its checks of the arguments, and some calls ignore the token. So the
// caller keeps the error until the handler asks for the identity, with [caller.identity].

// tokens is the part of *auth.Tokens that requests need.
type tokens interface {
	User(d auth.Digest, index uint64) (name string, ok bool)
}

// authorizer identifies callers, and holds what their permission checks share.
type authorizer struct {
	*replica
	tokens   tokens
	jwt      *auth.JWT // nil: tokens are simple tokens
	permits  *permits
	rootOnly atomic.Bool // see Server.RestrictAdministration
}

// caller is who makes one call. Only the goroutine that handles the requests may use
// the identity. Any goroutine may use the embedded Caller.
type caller struct {
	admission.Caller
	authorizer *authorizer   // nil: the call was refused before identify
	stream     bool          // the token must be verified for each request
	paced      time.Duration // how long a rate has delayed the call

	rules    *auth.Rules    // by which id and err were determined
	id       state.Identity // the last valid one
	err      error          // why the token is not valid
	verified time.Time      // when the token was last found valid; zero if it never was
}

// maxVerificationAge is how long a call may wait before its token is verified again.
// Tokens expire without a change of the rules, and their lifetimes are given in seconds.
const maxVerificationAge = time.Second

// identify sets the caller of a call that begins.
func (a *authorizer) identify(ctx context.Context, c *caller, from *admission.Peer) {
	c.Peer, c.authorizer = from, a
	c.resolve(ctx)
}

// resolve determines the identity by this member's current rules.
func (c *caller) resolve(ctx context.Context) {
	c.rules, c.err = c.authorizer.machine.Rules(), nil
	if !c.rules.Enabled {
		c.id = c.Peer.Identity
		return
	}
	token, given := requestToken(ctx)
	if !given {
		// A peer without an identity is not authenticated. It gets auth.ErrUserEmpty, on
		// which etcd's clients log in with their password.
		c.id = c.Peer.Identity
		if !c.id.Root && c.id != (state.Identity{}) {
			c.id.Revision = c.rules.Revision
		}
		return
	}
	id, err := c.authorizer.tokenIdentity(token, c.rules)
	c.err = err
	if err == nil {
		id.Local = c.Peer.Identity.Local
		c.id, c.verified = id, time.Now()
		c.SetTokenUser(id.Name)
	}
}

// requestToken returns the token of a call: from "token" for gRPC, from
// "authorization" for the gateway.
func requestToken(ctx context.Context) (token string, given bool) {
	token, given = metadataValue(ctx, rpctypes.TokenFieldNameGRPC)
	if !given {
		token, given = metadataValue(ctx, rpctypes.TokenFieldNameSwagger)
	}
	return strings.TrimPrefix(token, "Bearer "), given
}

// errTokenAhead means that the client may have logged in at a member that is ahead of
// this one.
var errTokenAhead = fmt.Errorf("%w: this member has not applied its login", auth.ErrInvalidToken)

// tokenIdentity fails with auth.ErrInvalidToken. The rules must be read before the token is
// looked up: a token is deleted with its user, and under later rules the name may belong
// to somebody else.
func (a *authorizer) tokenIdentity(token string, rules *auth.Rules) (state.Identity, error) {
	if a.jwt != nil {
		c, err := a.jwt.Caller(token)
		return state.Identity(c), err
	}
	digest, index, ok := auth.ParseToken(token)
	if !ok {
		return state.Identity{}, auth.ErrInvalidToken
	}
	// A token exists before its entry counts as applied, so the applied index is read first.
	ahead := index > a.machine.AppliedIndex()
	if name, known := a.tokens.User(digest, index); known {
		return state.Identity{Name: name, Revision: rules.Revision}, nil
	}
	if ahead {
		return state.Identity{}, errTokenAhead
	}
	return state.Identity{}, auth.ErrInvalidToken
}

// identity returns the identity to check permissions for, or the error of a bad token
// or a revoked certificate.
// Before the replay, the rules may grant permissions that this member had already
// withdrawn. So identity waits for the replay as long as a write waits for a leader.
func (c *caller) identity(ctx context.Context) (state.Identity, error) {
	if c.authorizer.replaying() && !c.isLocalAdmin(ctx) {
		if err := c.authorizer.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
	}
	return c.localIdentity(ctx)
}

// outdated reports whether the identification must be repeated: the token may have expired,
// the rules have changed, or the login may have been applied.
func (c *caller) outdated() bool {
	mayHaveExpired := c.stream || !c.verified.IsZero() && time.Since(c.verified) > maxVerificationAge
	return mayHaveExpired || c.rules != c.authorizer.machine.Rules() || errors.Is(c.err, errTokenAhead)
}

// localIdentity is identity with rules that may be older than the replay.
func (c *caller) localIdentity(ctx context.Context) (state.Identity, error) {
	if c.outdated() {
		c.resolve(ctx)
	}
	if errors.Is(c.err, errTokenAhead) {
		if err := c.authorizer.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
		c.resolve(ctx)
	}
	if c.err != nil {
		return state.Identity{}, c.err
	}
	revocations, err := c.authorizer.verifier.verify(c.Certificate)
	if err != nil {
		return state.Identity{}, err
	}
	id := c.id
	if id.Wildcard && c.authorizer.machine.Format() < state.WildcardFormat {
		// A command cannot say so yet, and the state would grant it the role root.
		if c.rules.Enabled && c.rules.WithholdsRootRole(auth.Caller(id)) {
			return state.Identity{}, wildcardError(id.Name)
		}
		id.Wildcard = false
	}
	if revocations != nil {
		id.Revocations = revocations.Version
	}
	return id, nil
}

// underCurrentRules calls a handler, and again if the rules have changed under it. The state
// refuses a request that was identified by older rules, and has then changed nothing. etcd leaves
// the repetition to a client with a password, so any change of a user would fail the requests of
// all that have a certificate. A JWT keeps its old revision, and its client must log in again.
// The handler must leave its request fit for another call.
func underCurrentRules[P, R any](ctx context.Context, c call, handle func(context.Context, call, P) (R, error), request P) (R, error) {
	for {
		response, err := handle(ctx, c, request)
		if !errors.Is(err, auth.ErrOldRevision) && !errors.Is(err, auth.ErrUserEmpty) {
			return response, err
		}
		refused := c.id
		c.resolve(ctx)
		if c.err != nil || c.id == refused || ctx.Err() != nil {
			return response, err
		}
	}
}

// requireUser is identity for requests that every user may send, but nobody else.
func (c *caller) requireUser(ctx context.Context) (state.Identity, error) {
	id, err := c.identity(ctx)
	return id, cmp.Or(err, c.rules.CheckAuthenticated(auth.Caller(id)))
}

// requireUserLocally is requireUser for requests that must work without a quorum,
// and before the replay.
func (c *caller) requireUserLocally(ctx context.Context) error {
	id, err := c.localIdentity(ctx)
	return cmp.Or(err, c.rules.CheckAuthenticated(auth.Caller(id)))
}

// awaitRules is awaitReplay for requests that need no quorum otherwise. They
// fail early and with the reason, where identity would time out.
func (c *caller) awaitRules(ctx context.Context) error {
	if c.isLocalAdmin(ctx) {
		return nil
	}
	return c.authorizer.awaitReplay(ctx)
}

// isLocalAdmin reports whether the caller has all permissions, whatever the rules are.
func (c *caller) isLocalAdmin(ctx context.Context) bool {
	_, given := requestToken(ctx)
	return c.Peer.Identity.Root && !given
}

// isAdmin reports whether the caller is the local administrator or has the role root.
// Without authentication, nobody on the network is.
func (c *caller) isAdmin() bool {
	return c.id.Root || c.rules.Enabled && c.rules.CheckAdmin(auth.Caller(c.id)) == nil
}

// client returns the name under which the activity counters know the caller.
func (c *caller) client() activity.Client {
	return activity.Client{User: c.User(), Issuer: c.Issuer(), Address: c.Host}
}

// generatedCaller returns the caller of a generated service. These services ignore tokens:
// every accepted peer may use health and reflection, and only root the admin services.
func generatedCaller(ctx context.Context, rpc string) (*admission.Caller, error) {
	from, err := admission.PeerOf(ctx)
	if err != nil {
		return nil, err
	}
	if !from.Identity.Root && !slices.Contains(publicMethods, rpc) {
		return nil, admission.ErrRootOnly
	}
	return &admission.Caller{Peer: from}, nil
}

var publicMethods = []string{
	healthpb.Health_Check_FullMethodName, healthpb.Health_Watch_FullMethodName, healthpb.Health_List_FullMethodName,
	reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName, reflectionalpha.ServerReflection_ServerReflectionInfo_FullMethodName,
}
