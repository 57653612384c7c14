// SPDX-License-Identifier: Apache-2.0

package token

import (
	"cmp"
	"context"
	"crypto"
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

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// A one-time token is a JWT as step-ca's clients use it. It is signed with a key
// that is derived from the issuer's key, one for each profile, so every member that
// can issue certificates can create and verify tokens. The tokens expire with the
// issuer; during a rotation those of both generations are valid, since members learn of
// a step at different times. In the ledger, a token is a grant (grant.go) whose ID is its jti.

const (
	// DefaultOneTimeTokenTTL is how long a one-time token is valid by default.
	DefaultOneTimeTokenTTL = 15 * time.Minute

	// The paths to which step-ca's clients send a token. They are in the token's
	// audience.
	SignPath   = "/1.0/sign"
	RevokePath = "/1.0/revoke"
)

// OneTimeTokenRequest describes the only certificate for which a one-time token can
// be used.
type OneTimeTokenRequest struct {
	Profile   profile.Profile // Client or Server
	Name      string          // the user, or the server's first host name
	Hosts     []string        // further names and addresses of a server
	TTL       time.Duration   // 0: DefaultOneTimeTokenTTL
	Addresses []string        // HOST:PORT of the CA servers that accept it; step connects to the first
}

// OneTimeToken is a token whose signature and times are verified. It may have been
// used before.
type OneTimeToken struct {
	Profile profile.Profile
	Subject string   // the name, or the serial number of the certificate to revoke
	Hosts   []string // all names of a server
	Request []byte   // SHA-256 of the only certificate request for which it is valid; nil: any

	id      string
	keyID   string // of the key that signed it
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

// OneTime creates and verifies one-time tokens. It is safe for concurrent use.
type OneTime struct {
	ledger ledger.Ledger
	ca     CA
	audit  *audit.Log
}

// NewOneTime returns a OneTime that records uses in the ledger.
func NewOneTime(l ledger.Ledger, ca CA, log *audit.Log) *OneTime { return &OneTime{l, ca, log} }

// Create creates a one-time token, and indexes it by its names. The error is ErrProfile,
// ErrName, ErrTokenRequest for a bad TTL or missing addresses, or the ledger's.
func (o *OneTime) Create(ctx context.Context, r OneTimeTokenRequest) (string, error) {
	claims, err := o.claims(r, time.Now())
	if err != nil {
		return "", err
	}
	key, err := o.Key(r.Profile)
	if err != nil {
		return "", err
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, new(jose.SignerOptions).WithType("JWT"))
	if err != nil {
		return "", fmt.Errorf("sign a one-time token: %w", err)
	}
	token, err := jose.Signed(signer).Claims(claims).Serialize()
	if err != nil {
		return "", fmt.Errorf("sign a one-time token: %w", err)
	}
	var ops []ledger.Op
	for _, name := range claims.Hosts {
		ops = append(ops, IndexGrant(name, claims.ID, claims.Expiry.Time()))
	}
	if _, err := o.ledger.Commit(ctx, ops); err != nil { // without conditions it is never refused
		return "", fmt.Errorf("record the one-time token: %w", err)
	}
	o.audit.Record(ctx, audit.Event{
		Kind: audit.Invite, Message: "one-time token created", Profile: string(r.Profile), Name: claims.Subject, NotAfter: claims.Expiry.Time(),
	})
	return token, nil
}

func (o *OneTime) claims(r OneTimeTokenRequest, now time.Time) (oneTimeClaims, error) {
	r.TTL = cmp.Or(r.TTL, DefaultOneTimeTokenTTL)
	if r.TTL < time.Second || r.TTL > maxTokenTTL {
		return oneTimeClaims{}, fmt.Errorf("%w: a TTL of %v is not between %v and %v", ErrTokenRequest, r.TTL, time.Second, maxTokenTTL)
	}
	if len(r.Addresses) == 0 {
		return oneTimeClaims{}, fmt.Errorf("%w: no CA server was named that accepts the token", ErrTokenRequest)
	}
	hosts := []string{r.Name}
	switch r.Profile {
	case profile.Client:
		if err := profile.CheckUserName(r.Name); err != nil {
			return oneTimeClaims{}, err
		}
	case profile.Server:
		var err error
		hosts, err = profile.CheckHosts(append(hosts, r.Hosts...))
		if err != nil {
			return oneTimeClaims{}, err
		}
	default:
		return oneTimeClaims{}, fmt.Errorf("%w: one-time tokens are for clients and servers, not for %q", profile.ErrProfile, r.Profile)
	}
	var audience jose.Audience
	for _, address := range r.Addresses {
		audience = append(audience, "https://"+address+SignPath)
	}
	root := rootDigest(o.ca.Roots()[0])
	return oneTimeClaims{
		Issuer: string(r.Profile), Subject: hosts[0], Audience: audience, ID: rand.Text(),
		IssuedAt: jose.NewNumericDate(now), NotBefore: jose.NewNumericDate(now), Expiry: jose.NewNumericDate(now.Add(r.TTL)),
		Hosts: hosts, Root: hex.EncodeToString(root[:]),
	}, nil
}

// Verify verifies a token that was sent to SignPath or RevokePath. It writes nothing.
func (o *OneTime) Verify(token, path string) (OneTimeToken, error) {
	parsed, err := jose.ParseSigned(token)
	if err != nil {
		return OneTimeToken{}, fmt.Errorf("%w: it is not a JWT: %v", ErrTokenFormat, err)
	}
	p, claims, err := o.verifySignature(parsed)
	if err != nil {
		return OneTimeToken{}, err
	}
	out := OneTimeToken{Profile: p, Subject: claims.Subject, Hosts: claims.Hosts, id: claims.ID}
	out.keyID = parsed.Headers[0].KeyID
	if claims.Expiry == nil || claims.ID == "" || claims.Subject == "" {
		return out, fmt.Errorf("%w: it lacks exp, jti or sub", ErrTokenFormat)
	}
	if !slices.ContainsFunc(claims.Audience, func(to string) bool { return strings.HasSuffix(to, path) }) {
		return out, fmt.Errorf("%w: it is for %q, not for %s", ErrTokenFormat, claims.Audience, path)
	}
	if claims.Confirmation != nil {
		out.Request, err = base64url.DecodeString(claims.Confirmation.Request)
		if err != nil || len(out.Request) != sha256.Size {
			return out, fmt.Errorf("%w: its cnf claim is not the SHA-256 of a certificate request", ErrTokenFormat)
		}
	}
	now := time.Now()
	out.expires = claims.Expiry.Time()
	switch {
	case now.After(out.expires):
		return out, fmt.Errorf("%w at %s, it is %s", ErrTokenExpired, profile.FormatTime(out.expires), profile.FormatTime(now))
	case claims.NotBefore != nil && claims.NotBefore.Time().After(now.Add(certificate.MaxClockDifference)):
		return out, fmt.Errorf("%w: the token is valid from %s, here it is %s", ErrClock, profile.FormatTime(claims.NotBefore.Time()), profile.FormatTime(now))
	case out.expires.After(now.Add(maxTokenTTL + certificate.MaxClockDifference)):
		return out, fmt.Errorf("%w: it is valid until %s, longer than %v", ErrTokenFormat, profile.FormatTime(out.expires), maxTokenTTL)
	}
	return out, nil
}

// verifySignature finds the key by the id in the token's header and verifies
// the signature.
func (o *OneTime) verifySignature(token *jose.JSONWebToken) (profile.Profile, oneTimeClaims, error) {
	var claims oneTimeClaims
	if len(token.Headers) != 1 || token.Headers[0].Algorithm != string(jose.ES256) {
		return "", claims, fmt.Errorf("%w: it is not signed once with ES256", ErrTokenFormat)
	}
	p, key, err := o.findKey(token.Headers[0].KeyID)
	if err != nil {
		return "", claims, err
	}
	if err := token.Claims(key.Public().Key, &claims); err != nil || claims.Issuer != string(p) {
		return "", claims, fmt.Errorf("%w: it is not signed by provisioner %s of this cluster", ErrTokenUnknown, p)
	}
	return p, claims, nil
}

// findKey returns the key with an ID among those of the trusted generations, and its profile.
func (o *OneTime) findKey(id string) (profile.Profile, *jose.JSONWebKey, error) {
	signers, err := o.ca.Signers()
	if err != nil {
		return "", nil, err
	}
	for _, signer := range signers {
		for _, p := range []profile.Profile{profile.Client, profile.Server} {
			if key, err := deriveKey(signer, p); err != nil || key.KeyID == id {
				return p, key, err
			}
		}
	}
	return "", nil, fmt.Errorf("%w: no key of this cluster signed it, or the CA has been replaced since; "+
		"create another one (cleatctl token step)", ErrTokenUnknown)
}

// PrepareUse returns the operation that records the use of the token, unless it is spent by
// then. The error is ErrTokenUsed, ErrTokenRevoked, ErrTokenUnknown if a rotation has dropped
// its key, or the ledger's.
func (o *OneTime) PrepareUse(ctx context.Context, t OneTimeToken) (ledger.Op, error) {
	if _, _, err := o.findKey(t.keyID); err != nil {
		return ledger.Op{}, err
	}
	return SpendGrant(ctx, o.ledger, t.id, t.expires)
}

// Use records the use of the token in the ledger. The error is that of PrepareUse. After
// one of the ledger's, the use may be recorded.
func (o *OneTime) Use(ctx context.Context, t OneTimeToken) error {
	op, err := o.PrepareUse(ctx, t)
	if err != nil {
		return err
	}
	done, err := o.ledger.Commit(ctx, []ledger.Op{op})
	if err != nil {
		return fmt.Errorf("record the use of the token: %w", err)
	}
	if !done {
		return fmt.Errorf("%w: it can be used only once", ErrTokenUsed)
	}
	return nil
}

// Key returns the private key that signs a profile's new tokens.
func (o *OneTime) Key(p profile.Profile) (*jose.JSONWebKey, error) {
	if p != profile.Client && p != profile.Server {
		return nil, fmt.Errorf("%w: there are no one-time tokens for %q", profile.ErrProfile, p)
	}
	signers, err := o.ca.Signers()
	if err != nil {
		return nil, err
	}
	return deriveKey(signers[0], p)
}

func deriveKey(signer crypto.Signer, p profile.Profile) (*jose.JSONWebKey, error) {
	for attempt := range 256 { // all but one in 2^32 values of 32 bytes are valid P-256 keys
		raw, err := DeriveSecret(signer, fmt.Sprintf("one-time tokens of %s, %d", p, attempt))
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

// DeriveSecret returns 32 secret bytes that are the same at all members that can issue
// certificates, until the issuer is replaced.
func DeriveSecret(issuer crypto.Signer, what string) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(issuer)
	if err != nil {
		return nil, fmt.Errorf("%w: cannot derive a secret from the issuer's key: %w", clusterkey.ErrClusterKey, err)
	}
	defer clear(der)
	return hkdf.Key(sha256.New, der, nil, "cleat "+what, 32)
}

// CheckRequest checks that the request is the one for which the token was created.
func CheckRequest(t OneTimeToken, csr *x509.CertificateRequest, s profile.Subject) error {
	if sum := sha256.Sum256(csr.Raw); t.Request != nil && !slices.Equal(t.Request, sum[:]) {
		return fmt.Errorf("%w: the token is for another request", profile.ErrCertificateRequest)
	}
	if t.Profile == profile.Client {
		if s.Name != t.Subject {
			return fmt.Errorf("%w: the token is for user %q, the request asks for %s", profile.ErrName, t.Subject, profile.QuoteName(s.Name))
		}
		return nil
	}
	want, err := profile.CheckHosts(t.Hosts)
	if err != nil {
		return err
	}
	requested := slices.Sorted(slices.Values(s.SANs))
	slices.Sort(want)
	if !slices.Equal(want, requested) {
		return fmt.Errorf("%w: the token is for %q, the request asks for %q", profile.ErrName, want, requested)
	}
	return nil
}
