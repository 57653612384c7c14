// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"encoding/base64"
	"errors"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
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

// identify returns the identity of a request. Before the replay the rules may
// grant rights that this member had already withdrawn, so it waits for the replay
// as long as a write waits for a leader. It fails with auth.ErrToken, or with an
// error of sync.
func (s *Server) identify(ctx context.Context, from *admission.Caller) (state.Identity, error) {
	if s.replaying() && !isLocalAdmin(ctx, from) {
		if err := s.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
	}
	return s.identifyLocally(ctx, from)
}

// isLocalAdmin reports whether a request has all rights, whatever the rules are.
func isLocalAdmin(ctx context.Context, from *admission.Caller) bool {
	if !from.Identity.Root {
		return false
	}
	_, given := requestToken(ctx)
	return !given
}

// identifyLocally is identify with rules that may be older than the replay. It
// syncs only if the token is newer than this member's state.
func (s *Server) identifyLocally(ctx context.Context, from *admission.Caller) (state.Identity, error) {
	rules := s.config.Machine.Rules()
	if !rules.Enabled {
		return from.Identity, nil
	}
	if token, given := requestToken(ctx); given {
		return s.tokenIdentity(ctx, token, rules)
	}
	id := from.Identity
	if !id.Root {
		id.Revision = rules.Revision
	}
	return id, nil
}

// requireUser is identify for requests that every user may send, but nobody
// else.
func (s *Server) requireUser(ctx context.Context, from *admission.Caller) (state.Identity, error) {
	id, err := s.identify(ctx, from)
	if err != nil {
		return id, err
	}
	return id, s.config.Machine.Rules().CheckAuthenticated(auth.Caller(id))
}

// identifyAdmin is identify for administrative requests.
func (s *Server) identifyAdmin(ctx context.Context, from *admission.Caller) (state.Identity, error) {
	id, err := s.identify(ctx, from)
	if err != nil {
		return id, err
	}
	return id, s.checkAdmin(s.config.Machine.Rules(), id)
}

// confirmAdmin is identifyAdmin for changes of the membership. The state does not
// authorize them again when it applies them, so a member that lags must not
// decide by its own rules. waitError is that of syncWith.
func (s *Server) confirmAdmin(ctx context.Context, c call, waitError func(context.Context, error) error) error {
	if isLocalAdmin(ctx, c.caller) {
		return nil
	}
	if err := s.syncWith(ctx, c.start, waitError); err != nil {
		return err
	}
	_, err := s.identifyAdmin(ctx, c.caller)
	return err
}

// awaitRules is awaitReplay for requests that need no quorum otherwise. They
// fail early and with the reason, where identify would time out.
func (s *Server) awaitRules(ctx context.Context, from *admission.Caller) error {
	if isLocalAdmin(ctx, from) {
		return nil
	}
	return s.awaitReplay(ctx)
}

// adminOnly wraps a handler that only administrators may call.
func adminOnly[P any](s *Server, handle func(context.Context, call, P) (any, error)) func(context.Context, call, P) (any, error) {
	return func(ctx context.Context, c call, r P) (any, error) {
		if err := s.awaitRules(ctx, c.caller); err != nil {
			return nil, err
		}
		if _, err := s.identifyAdmin(ctx, c.caller); err != nil {
			return nil, err
		}
		return handle(ctx, c, r)
	}
}

// adminOnlyStream is adminOnly for streams.
func (s *Server) adminOnlyStream(handle func(*rpcStream) error) func(*rpcStream) error {
	return func(stream *rpcStream) error {
		if err := s.awaitRules(stream.ctx, stream.caller); err != nil {
			return err
		}
		if _, err := s.identifyAdmin(stream.ctx, stream.caller); err != nil {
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

func (s *Server) tokenIdentity(ctx context.Context, token string, rules *auth.Rules) (state.Identity, error) {
	if s.config.JWT != nil {
		c, err := s.config.JWT.Caller(token)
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
	ahead := index > s.config.Machine.AppliedIndex()
	name, known := s.tokens.User(digest, index)
	if !known && ahead {
		// The client logged in at a member that is ahead of this one.
		if err := s.sync(ctx, time.Now()); err != nil {
			return state.Identity{}, err
		}
		rules = s.config.Machine.Rules()
		name, known = s.tokens.User(digest, index)
	}
	if !known {
		return state.Identity{}, auth.ErrInvalidToken
	}
	return state.Identity{Name: name, Revision: rules.Revision}, nil
}

// authenticate issues a token for a password. Checking the password may wait
// for other checks, so the deadline starts after it. If the rules change
// meanwhile, authenticate starts again; the result of a successful check is
// cached.
func (s *Server) authenticate(ctx context.Context, c call, r *pb.AuthenticateRequest) (any, error) {
	if err := s.sync(ctx, c.start); err != nil {
		return nil, err
	}
	for {
		rules := s.config.Machine.Rules()
		if err := s.checkPassword(ctx, rules, r); err != nil {
			return nil, err
		}
		if s.config.JWT != nil {
			token, err := s.config.JWT.Token(r.Name, rules.Revision)
			if err != nil {
				return nil, err
			}
			return &pb.AuthenticateResponse{Header: s.encode.Header(s.revision()), Token: token}, nil
		}
		letters, digest := auth.NewToken()
		c.start = time.Now()
		reply, err := s.propose(ctx, c, state.AuthenticateCommand(r.Name, rules.Revision, digest))
		if errors.Is(err, auth.ErrOldRevision) {
			continue
		}
		if err != nil {
			return nil, err
		}
		index, err := state.TokenIndex(reply)
		if err != nil {
			return nil, err
		}
		return &pb.AuthenticateResponse{Header: s.encode.Header(reply.Revision), Token: auth.TokenText(letters, index)}, nil
	}
}

func (s *Server) checkPassword(ctx context.Context, rules *auth.Rules, r *pb.AuthenticateRequest) error {
	if !rules.Enabled {
		return auth.ErrNotEnabled
	}
	u, known := rules.User(r.Name)
	if !known {
		return auth.ErrFailed
	}
	if u.NoPassword {
		return auth.ErrNoPassword
	}
	return s.config.Passwords.Check(ctx, u.Name, u.Hash, r.Password)
}

// hashPassword replaces a password by its hash, if the caller may set
// passwords.
func (s *Server) hashPassword(ctx context.Context, c call, password, hashed *string) error {
	if _, err := s.identifyAdmin(ctx, c.caller); err != nil {
		return err
	}
	hash, err := s.config.Passwords.Hash(ctx, *password)
	if err != nil {
		return err
	}
	*password, *hashed = "", base64.StdEncoding.EncodeToString(hash)
	return nil
}
