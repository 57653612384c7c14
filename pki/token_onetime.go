// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.step.sm/crypto/jose"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// A one-time token is a JWT as step-ca's clients use it. It is signed with a key
// that is derived from the issuer's key, one for each profile, so every member that
// can issue certificates can create and verify tokens without storing anything. The
// tokens end with the issuer; during a rotation those of both generations are valid,
// since members learn of a step at different times. The use of a token is recorded
// until the token expires:
//
//	pki/used_ott:  sha256(jti), in hex  ->  time of use, RFC 3339

const (
	usedTokens = ledger.Prefix + "used_ott"

	// DefaultOneTimeTokenTTL is how long a one-time token is valid by default.
	DefaultOneTimeTokenTTL = 15 * time.Minute

	// The paths to which step-ca's clients send a token. They are in the token's
	// audience.
	signPath   = "/1.0/sign"
	revokePath = "/1.0/revoke"
)

// OneTimeTokenRequest describes the only certificate for which a one-time token can
// be used.
type OneTimeTokenRequest struct {
	Profile   Profile       // Client or Server
	Name      string        // the user, or the server's first host name
	Hosts     []string      // further names and addresses of a server
	TTL       time.Duration // 0: DefaultOneTimeTokenTTL
	Addresses []string      // HOST:PORT of the CA servers that accept it; step connects to the first
}

// OneTimeToken is a token whose signature and times are verified. It may have been
// used before.
type OneTimeToken struct {
	Profile Profile
	Subject string   // the name, or the serial number of the certificate to revoke
	Hosts   []string // all names of a server
	Request []byte   // SHA-256 of the only certificate request for which it is valid; nil: any

	id      string
	expires time.Time
}

// oneTimeClaims are the claims of step-ca's tokens.
type oneTimeClaims struct {
	jose.Claims
	Hosts        []string `json:"sans,omitempty"`
	Root         string   `json:"sha,omitempty"`
	Confirmation *struct {
		Request string `json:"x5rt#S256"`
	} `json:"cnf,omitempty"`
}

// CreateOneTimeToken creates a one-time token without using the ledger. The error is
// ErrProfile, ErrName, or ErrTokenRequest for a bad TTL or missing addresses.
func (a *Authority) CreateOneTimeToken(o OneTimeTokenRequest) (string, error) {
	claims, err := a.oneTimeClaims(o, time.Now())
	if err != nil {
		return "", err
	}
	key, err := a.ca().oneTimeTokenKey(o.Profile)
	if err != nil {
		return "", err
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, new(jose.SignerOptions).WithType("JWT"))
	if err != nil {
		return "", fmt.Errorf("sign a one-time token: %w", err)
	}
	token, err := jose.Signed(signer).Claims(claims).CompactSerialize()
	if err != nil {
		return "", fmt.Errorf("sign a one-time token: %w", err)
	}
	a.Audit(context.Background(), audit.Event{
		Kind: audit.Invite, Message: "one-time token created", Profile: string(o.Profile), Name: claims.Subject, NotAfter: claims.Expiry.Time(),
	})
	return token, nil
}

func (a *Authority) oneTimeClaims(o OneTimeTokenRequest, now time.Time) (oneTimeClaims, error) {
	if o.TTL == 0 {
		o.TTL = DefaultOneTimeTokenTTL
	}
	if o.TTL < time.Second || o.TTL > maxTokenTTL {
		return oneTimeClaims{}, fmt.Errorf("%w: a TTL of %v is not between %v and %v", ErrTokenRequest, o.TTL, time.Second, maxTokenTTL)
	}
	if len(o.Addresses) == 0 {
		return oneTimeClaims{}, fmt.Errorf("%w: no CA server was named that accepts the token", ErrTokenRequest)
	}
	hosts := []string{o.Name}
	switch o.Profile {
	case Client:
		if err := profile.CheckUserName(o.Name); err != nil {
			return oneTimeClaims{}, err
		}
	case Server:
		var err error
		if hosts, err = profile.CheckHosts(append(hosts, o.Hosts...)); err != nil {
			return oneTimeClaims{}, err
		}
	default:
		return oneTimeClaims{}, fmt.Errorf("%w: one-time tokens are for clients and servers, not for %q", ErrProfile, o.Profile)
	}
	var audience jose.Audience
	for _, address := range o.Addresses {
		audience = append(audience, "https://"+address+signPath)
	}
	root := rootDigest(a.ca().root)
	return oneTimeClaims{
		Claims: jose.Claims{
			Issuer: string(o.Profile), Subject: hosts[0], Audience: audience, ID: rand.Text(),
			IssuedAt: jose.NewNumericDate(now), NotBefore: jose.NewNumericDate(now), Expiry: jose.NewNumericDate(now.Add(o.TTL)),
		},
		Hosts: hosts, Root: hex.EncodeToString(root[:]),
	}, nil
}

// VerifySignToken verifies a token for a new certificate, and writes nothing. The
// error is ErrTokenFormat, ErrTokenUnknown if no key of this cluster signed it, or
// ErrTokenExpired.
func (a *Authority) VerifySignToken(token string) (OneTimeToken, error) {
	return a.verifyOneTimeToken(token, signPath)
}

// VerifyRevokeToken is like VerifySignToken for a token that revokes a certificate.
// step ca token --revoke creates such tokens; the subject is the serial number.
func (a *Authority) VerifyRevokeToken(token string) (OneTimeToken, error) {
	return a.verifyOneTimeToken(token, revokePath)
}

func (a *Authority) verifyOneTimeToken(token, path string) (OneTimeToken, error) {
	parsed, err := jose.ParseSigned(token)
	if err != nil {
		return OneTimeToken{}, fmt.Errorf("%w: it is not a JWT: %v", ErrTokenFormat, err)
	}
	p, claims, err := a.verifyTokenSignature(parsed)
	if err != nil {
		return OneTimeToken{}, err
	}
	out := OneTimeToken{Profile: p, Subject: claims.Subject, Hosts: claims.Hosts, id: claims.ID}
	if claims.Expiry == nil || claims.ID == "" || claims.Subject == "" {
		return out, fmt.Errorf("%w: it lacks exp, jti or sub", ErrTokenFormat)
	}
	if !slices.ContainsFunc(claims.Audience, func(to string) bool { return strings.HasSuffix(to, path) }) {
		return out, fmt.Errorf("%w: it is for %q, not for %s", ErrTokenFormat, claims.Audience, path)
	}
	if claims.Confirmation != nil {
		if out.Request, err = base64url.DecodeString(claims.Confirmation.Request); err != nil || len(out.Request) != sha256.Size {
			return out, fmt.Errorf("%w: its cnf claim is not the SHA-256 of a certificate request", ErrTokenFormat)
		}
	}
	now := time.Now()
	out.expires = claims.Expiry.Time()
	switch {
	case now.After(out.expires):
		return out, fmt.Errorf("%w at %s, it is %s", ErrTokenExpired, profile.FormatTime(out.expires), profile.FormatTime(now))
	case claims.NotBefore != nil && claims.NotBefore.Time().After(now.Add(profile.MaxClockDifference)):
		return out, fmt.Errorf("%w: the token is valid from %s, here it is %s", ErrClock, profile.FormatTime(claims.NotBefore.Time()), profile.FormatTime(now))
	case out.expires.After(now.Add(maxTokenTTL + profile.MaxClockDifference)):
		return out, fmt.Errorf("%w: it is valid until %s, longer than %v", ErrTokenFormat, profile.FormatTime(out.expires), maxTokenTTL)
	}
	return out, nil
}

// verifyTokenSignature finds the key by the id in the token's header and verifies
// the signature.
func (a *Authority) verifyTokenSignature(token *jose.JSONWebToken) (Profile, oneTimeClaims, error) {
	var claims oneTimeClaims
	if len(token.Headers) != 1 || token.Headers[0].Algorithm != string(jose.ES256) {
		return "", claims, fmt.Errorf("%w: it is not signed once with ES256", ErrTokenFormat)
	}
	keys, err := a.ca().oneTimeTokenKeys()
	if err != nil {
		return "", claims, err
	}
	for _, key := range keys {
		if key.KeyID != token.Headers[0].KeyID {
			continue
		}
		if err := token.Claims(key.Public().Key, &claims); err != nil || claims.Issuer != string(key.of) {
			return "", claims, fmt.Errorf("%w: it is not signed by provisioner %s of this cluster", ErrTokenUnknown, key.of)
		}
		return key.of, claims, nil
	}
	return "", claims, fmt.Errorf("%w: no key of this cluster signed it, or the CA has been replaced since; create another one (cleatctl token step)", ErrTokenUnknown)
}

// UseOneTimeToken records the use of the token in the ledger. The error is
// ErrTokenUsed if it was used before. After any other error, which is the ledger's,
// the use may be recorded.
func (a *Authority) UseOneTimeToken(ctx context.Context, t OneTimeToken) error {
	sum := sha256.Sum256([]byte(t.id))
	done, err := a.config.Ledger.Commit(ctx, []Op{{
		Bucket: usedTokens, Key: []byte(hex.EncodeToString(sum[:])), Value: []byte(profile.FormatTime(time.Now())),
		If: Absent, Expires: t.expires.Add(profile.MaxClockDifference),
	}})
	if err != nil {
		return fmt.Errorf("record the use of the token: %w", err)
	}
	if !done {
		return fmt.Errorf("%w: it can be used only once", ErrTokenUsed)
	}
	return nil
}

// OneTimeTokenKey returns the private key for a profile's one-time tokens, with
// which step ca token --key can create tokens elsewhere. Its holder can get any
// certificate of that profile until the issuer is replaced.
func (a *Authority) OneTimeTokenKey(p Profile) (*jose.JSONWebKey, error) {
	return a.ca().oneTimeTokenKey(p)
}

// tokenKey signs the one-time tokens of a profile.
type tokenKey struct {
	*jose.JSONWebKey
	of Profile
}

// oneTimeTokenKeys returns the keys whose tokens are valid.
func (i *issuer) oneTimeTokenKeys() ([]tokenKey, error) {
	var keys []tokenKey
	for _, g := range []*issuer{i, i.other} {
		if g == nil {
			continue
		}
		for _, p := range []Profile{Client, Server} {
			key, err := g.oneTimeTokenKey(p)
			if err != nil {
				return nil, err
			}
			keys = append(keys, tokenKey{key, p})
		}
	}
	return keys, nil
}

func (i *issuer) oneTimeTokenKey(p Profile) (*jose.JSONWebKey, error) {
	if p != Client && p != Server {
		return nil, fmt.Errorf("%w: there are no one-time tokens for %q", ErrProfile, p)
	}
	for attempt := range 256 { // all but one in 2^32 values of 32 bytes are valid P-256 keys
		raw, err := i.deriveSecret(fmt.Sprintf("one-time tokens of %s, %d", p, attempt), 32)
		if err != nil {
			return nil, err
		}
		key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), raw)
		if err != nil {
			continue
		}
		jwk := &jose.JSONWebKey{Key: key, Algorithm: string(jose.ES256), Use: "sig"}
		jwk.KeyID, err = jose.Thumbprint(jwk)
		return jwk, err
	}
	return nil, errors.New("pki: cannot derive a key for one-time tokens")
}

// deriveSecret returns a secret that is the same at all members that can issue
// certificates, until the issuer is replaced.
func (i *issuer) deriveSecret(what string, size int) ([]byte, error) {
	if i.locked != nil {
		return nil, i.locked
	}
	der, err := x509.MarshalPKCS8PrivateKey(i.signer)
	if err != nil {
		return nil, fmt.Errorf("%w: cannot derive a secret from the issuer's key: %w", ErrClusterKey, err)
	}
	defer clear(der)
	return hkdf.Key(sha256.New, der, nil, "cleat "+what, size)
}

// permits checks that the request is the one for which the token was created.
func (t OneTimeToken) permits(csr *x509.CertificateRequest, s profile.Subject) error {
	if sum := sha256.Sum256(csr.Raw); t.Request != nil && !slices.Equal(t.Request, sum[:]) {
		return fmt.Errorf("%w: the token is for another request", ErrCertificateRequest)
	}
	if t.Profile == Client {
		if s.Name != t.Subject {
			return fmt.Errorf("%w: the token is for user %q, the request asks for %s", ErrName, t.Subject, profile.QuoteName(s.Name))
		}
		return nil
	}
	want, err := profile.CheckHosts(t.Hosts)
	if err != nil {
		return err
	}
	requested := slices.Sorted(slices.Values(s.SANs))
	if slices.Sort(want); !slices.Equal(want, requested) {
		return fmt.Errorf("%w: the token is for %q, the request asks for %q", ErrName, want, requested)
	}
	return nil
}

// IssueForToken uses the token and issues its certificate. A request that does not
// match the token does not use it, so that the client can correct the request. The
// error is ErrTokenUsed, or one of Issue's.
func (a *Authority) IssueForToken(ctx context.Context, t OneTimeToken, csr *x509.CertificateRequest, ttl time.Duration) ([]*x509.Certificate, error) {
	s, err := profile.CheckRequest(csr, t.Profile)
	if err != nil {
		return nil, err
	}
	if err := t.permits(csr, s); err != nil {
		return nil, err
	}
	if ttl, err = profile.CheckTTL(ttl, a.config.ClientTTL); err != nil {
		return nil, err
	}
	if ttl > a.config.ClientTTL {
		return nil, fmt.Errorf("%w: %v; for a token the maximum is %v", ErrTTL, ttl, a.config.ClientTTL)
	}
	if err := a.UseOneTimeToken(ctx, t); err != nil {
		return nil, err
	}
	return a.Issue(ctx, csr, t.Profile, ttl)
}
