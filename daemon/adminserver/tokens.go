// SPDX-License-Identifier: Apache-2.0

package adminserver

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/pki"
)

// Invite creates a join token, and returns the address at which to use it.
func (s *Server) Invite(ctx context.Context, r *admin.InviteRequest) (*admin.InviteResponse, error) {
	address := optional(s.config.PeerAddress)
	if address == "" {
		return nil, statusError(s.log, "Invite", errNoPeerListener)
	}
	ttl, err := tokenTTL(r.TtlSeconds)
	if err != nil {
		return nil, statusError(s.log, "Invite", err)
	}
	invitation := pki.TokenRequest{
		Role: pki.RoleMember, TTL: ttl,
		Uses: int(r.Uses), Member: r.Member, By: s.config.Name,
	}
	if r.Learner {
		invitation.Role = pki.RoleLearner
	}
	t, info, err := s.config.Authority.CreateToken(ctx, invitation)
	if err != nil {
		return nil, statusError(s.log, "Invite", err)
	}
	return &admin.InviteResponse{Token: t.Text(), Address: address, Info: token(info)}, nil
}

// CreateToken creates a login token for a client.
func (s *Server) CreateToken(ctx context.Context, r *admin.CreateTokenRequest) (*admin.CreateTokenResponse, error) {
	if r.Client == "" {
		return nil, statusError(s.log, "CreateToken", fmt.Errorf("%w: the client's name is missing", pki.ErrTokenRequest))
	}
	ttl, err := tokenTTL(r.TtlSeconds)
	certTTL, certErr := tokenTTL(r.CertTtlSeconds)
	if err := cmp.Or(err, certErr); err != nil {
		return nil, statusError(s.log, "CreateToken", err)
	}
	t, info, err := s.config.Authority.CreateToken(ctx, pki.TokenRequest{
		Client: r.Client, TTL: ttl, Uses: int(r.Uses), By: s.config.Name,
		CertTTL: certTTL,
	})
	if err != nil {
		return nil, statusError(s.log, "CreateToken", err)
	}
	return &admin.CreateTokenResponse{Token: t.Text(), Info: token(info), Address: optional(s.config.LoginAddress)}, nil
}

// ListTokens returns the known tokens, without their secrets.
func (s *Server) ListTokens(ctx context.Context, _ *admin.ListTokensRequest) (*admin.ListTokensResponse, error) {
	found, err := s.config.Authority.Tokens(ctx)
	if err != nil {
		return nil, statusError(s.log, "ListTokens", err)
	}
	response := new(admin.ListTokensResponse)
	for _, info := range found {
		response.Tokens = append(response.Tokens, token(info))
	}
	return response, nil
}

// RevokeToken revokes a token.
func (s *Server) RevokeToken(ctx context.Context, r *admin.RevokeTokenRequest) (*admin.RevokeTokenResponse, error) {
	info, err := s.config.Authority.RevokeToken(ctx, r.Token)
	if err != nil {
		return nil, statusError(s.log, "RevokeToken", err)
	}
	return &admin.RevokeTokenResponse{Token: token(info)}, nil
}

func token(info pki.TokenInfo) *admin.Token {
	t := &admin.Token{
		Id: info.ID, Learner: info.Role == pki.RoleLearner, Member: info.Member, CreatedBy: info.By,
		Created: timestamppb.New(info.Created), Expires: timestamppb.New(info.Expires),
		UsesLeft: int32(info.Left), Joined: info.Joined, Client: info.Client,
	}
	if !info.Revoked.IsZero() {
		t.Revoked = timestamppb.New(info.Revoked)
	}
	return t
}

// CreateStepToken creates a one-time token for smallstep's client.
func (s *Server) CreateStepToken(ctx context.Context, r *admin.CreateStepTokenRequest) (*admin.CreateStepTokenResponse, error) {
	address := optional(s.config.LoginAddress)
	if address == "" {
		return nil, statusError(s.log, "CreateStepToken", errNoCAListener)
	}
	profile, err := pki.ParseProfile(r.Profile)
	if err != nil {
		return nil, statusError(s.log, "CreateStepToken", err)
	}
	ttl, err := tokenTTL(r.TtlSeconds)
	if err != nil {
		return nil, statusError(s.log, "CreateStepToken", err)
	}
	ttl = cmp.Or(ttl, pki.DefaultOneTimeTokenTTL)
	expires := time.Now().Add(ttl)
	token, err := s.config.Authority.CreateOneTimeToken(ctx, pki.OneTimeTokenRequest{
		Profile: profile, Name: r.Name, Hosts: r.Hosts, TTL: ttl, Addresses: []string{address},
	})
	if err != nil {
		return nil, statusError(s.log, "CreateStepToken", err)
	}
	return &admin.CreateStepTokenResponse{Token: token, Address: address, Expires: timestamppb.New(expires)}, nil
}

func tokenTTL(seconds int64) (time.Duration, error) {
	if seconds > math.MaxInt64/int64(time.Second) || seconds < 0 {
		return 0, fmt.Errorf("%w: a life of %d seconds", pki.ErrTokenRequest, seconds)
	}
	return time.Duration(seconds) * time.Second, nil
}
