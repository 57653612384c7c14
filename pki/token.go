// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/x509"
	"fmt"
	"time"

	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/token"
)

type (
	// Token lets a machine join or a user log in. Its text is cleat1.<digest>.<secret>.
	Token = token.Token
	// TokenRequest describes the token to create.
	TokenRequest = token.TokenRequest
	// TokenInfo is what the cluster knows of a token.
	TokenInfo = token.TokenInfo
	// Role is the role with which a machine joins.
	Role = token.Role

	// OneTimeToken is a step-ca token whose signature and times are verified. It may
	// have been used before.
	OneTimeToken = token.OneTimeToken
	// OneTimeTokenRequest describes the only certificate for which a one-time token can
	// be used.
	OneTimeTokenRequest = token.OneTimeTokenRequest
)

// The roles.
const (
	RoleMember  = token.RoleMember  // a learner until it has caught up, then a voter
	RoleLearner = token.RoleLearner // always a learner
)

// The default lifetimes of tokens.
const (
	DefaultTokenTTL        = token.DefaultTokenTTL        // an hour
	DefaultOneTimeTokenTTL = token.DefaultOneTimeTokenTTL // 15 minutes
)

// ParseToken parses the text of a token and ignores what copying has added. The error is
// ErrTokenFormat and reveals nothing of the secret.
func ParseToken(text string) (Token, error) { return token.Parse(text) }

// CreateToken creates a token and records it. The error is ErrTokenRequest for a bad
// request; any other error is the ledger's.
func (a *Authority) CreateToken(ctx context.Context, i TokenRequest) (Token, TokenInfo, error) {
	return a.tokens.Create(ctx, i)
}

// Tokens returns all tokens, including those that expired or were revoked less than a day ago, without
// their secrets.
func (a *Authority) Tokens(ctx context.Context) ([]TokenInfo, error) {
	return a.tokens.List(ctx, "")
}

// RevokeToken revokes the token whose id begins with prefix, and returns it. Prefix
// may also be the token itself. The error is ErrTokenUnknown or ErrTokenAmbiguous if
// not exactly one token matches.
func (a *Authority) RevokeToken(ctx context.Context, prefix string) (TokenInfo, error) {
	return a.tokens.Revoke(ctx, prefix)
}

// CreateOneTimeToken creates a one-time token. The error is ErrProfile, ErrName,
// ErrTokenRequest for a bad TTL or missing addresses, or the ledger's.
func (a *Authority) CreateOneTimeToken(ctx context.Context, o OneTimeTokenRequest) (string, error) {
	return a.oneTime.Create(ctx, o)
}

// VerifySignToken verifies a token for a new certificate, and writes nothing. The
// error is ErrTokenFormat, ErrTokenUnknown if no key of this cluster signed it, or
// ErrTokenExpired.
func (a *Authority) VerifySignToken(text string) (OneTimeToken, error) {
	return a.oneTime.Verify(text, token.SignPath)
}

// VerifyRevokeToken is like VerifySignToken for a token that revokes a certificate.
// step ca token --revoke creates such tokens; the subject is the serial number.
func (a *Authority) VerifyRevokeToken(text string) (OneTimeToken, error) {
	return a.oneTime.Verify(text, token.RevokePath)
}

// UseOneTimeToken records the use of the token in the ledger. The error is
// ErrTokenUsed if it was used before. After any other error, which is the ledger's,
// the use may be recorded.
func (a *Authority) UseOneTimeToken(ctx context.Context, t OneTimeToken) error {
	return a.oneTime.Use(ctx, t)
}

// OneTimeTokenKey returns the private key for a profile's one-time tokens, with
// which step ca token --key can create tokens elsewhere. Its holder can get any
// certificate of that profile until the issuer is replaced.
func (a *Authority) OneTimeTokenKey(p Profile) (*jose.JSONWebKey, error) {
	return a.oneTime.Key(p)
}

// IssueForToken uses the token and records its certificate in one commit. A request that
// is refused does not use the token, so that the client can correct the request. The
// error is ErrTokenUsed, ErrTokenRevoked, ErrTokenUnknown, or one of Issue's.
func (a *Authority) IssueForToken(ctx context.Context, t OneTimeToken, csr *x509.CertificateRequest, ttl time.Duration) ([]*x509.Certificate, error) {
	s, err := profile.CheckRequest(csr, t.Profile)
	if err != nil {
		return nil, err
	}
	if err := token.CheckRequest(t, csr, s); err != nil {
		return nil, err
	}
	ttl, err = profile.CheckTTL(ttl, a.config.ClientTTL)
	if err != nil {
		return nil, err
	}
	if ttl > a.config.ClientTTL {
		return nil, fmt.Errorf("%w: %v; for a token the maximum is %v", ErrTTL, ttl, a.config.ClientTTL)
	}
	chain, err := a.issueDraft(ctx, func() (draft, error) {
		use, err := a.oneTime.PrepareUse(ctx, t)
		if err != nil {
			return draft{}, err
		}
		d, err := a.signDraft(ctx, csr, t.Profile, s, ttl)
		d.ops = append(d.ops, use)
		return d, err
	})
	if err != nil {
		return nil, err
	}
	a.auditIssued(ctx, chain[0], audit.Event{Kind: audit.Issue, Message: "certificate issued"})
	return chain, nil
}
