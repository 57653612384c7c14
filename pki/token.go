// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/cleatd/cleat/internal/usertext"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

const (
	tokenVersion = "cleat1"
	secretSize   = 32
)

// base64url is strict, so that each token has only one encoding.
var base64url = base64.RawURLEncoding.Strict()

// Token lets a machine join or a user log in. It contains the digest of the
// cluster's root certificate, by which the client recognizes the cluster, and a
// secret. The cluster stores only a hash of the secret. The token's text is
//
//	cleat1.<digest>.<secret>
//
// with both parts in base64url without padding.
type Token struct {
	Digest [sha256.Size]byte
	secret [secretSize]byte
}

// ParseToken parses the text of a token and ignores what copying has added. The error is
// ErrTokenFormat and reveals nothing of the secret.
func ParseToken(text string) (Token, error) {
	var t Token
	text = usertext.Word(string(usertext.Decode([]byte(text))))
	if at := strings.IndexFunc(text, func(r rune) bool { return r >= utf8.RuneSelf }); at >= 0 {
		return t, fmt.Errorf("%w: it contains %q, which a word processor may have put there; copy the original", ErrTokenFormat, []rune(text[at:])[0])
	}
	parts := strings.Split(text, ".")
	if !strings.HasPrefix(parts[0], "cleat") {
		return t, fmt.Errorf("%w: it does not begin with %q", ErrTokenFormat, tokenVersion+".")
	}
	if parts[0] != tokenVersion {
		return t, fmt.Errorf("%w: it is of another version; this one reads %s", ErrTokenFormat, tokenVersion)
	}
	if len(parts) != 3 {
		return t, fmt.Errorf("%w: it has %d parts with dots between them, not 3; it may be cut off", ErrTokenFormat, len(parts))
	}
	if err := decodePart(t.Digest[:], "digest", parts[1]); err != nil {
		return t, err
	}
	return t, decodePart(t.secret[:], "secret", parts[2])
}

func decodePart(into []byte, name, text string) error {
	if want := base64url.EncodedLen(len(into)); len(text) != want {
		return fmt.Errorf("%w: its %s has %d characters, not %d; it may be cut off", ErrTokenFormat, name, len(text), want)
	}
	raw, err := base64url.DecodeString(text)
	if err != nil {
		return fmt.Errorf("%w: its %s is not base64url", ErrTokenFormat, name)
	}
	copy(into, raw)
	return nil
}

// Text returns the token with its secret. It is not called String, so that no log
// prints a secret by accident.
func (t Token) Text() string {
	return strings.Join([]string{tokenVersion, base64url.EncodeToString(t.Digest[:]), base64url.EncodeToString(t.secret[:])}, ".")
}

// String identifies the token without its secret.
func (t Token) String() string { return "token " + t.ID()[:16] }

// GoString is String.
func (t Token) GoString() string { return t.String() }

// ID returns the hash of the secret in hexadecimal, by which the cluster identifies
// the token.
func (t Token) ID() string {
	sum := sha256.Sum256(t.secret[:])
	return hex.EncodeToString(sum[:])
}

func newToken(root *x509.Certificate) Token {
	t := Token{Digest: rootDigest(root)}
	_, _ = rand.Read(t.secret[:]) // never fails: crypto/rand ends the program instead
	return t
}

// rootDigest is the digest of a root in tokens.
func rootDigest(root *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(root.Raw) }

const (
	tokensBucket = ledger.Prefix + "tokens" // by token id
	tokenFormat  = 1

	// loginTokenFormat makes versions that know only join tokens refuse a login
	// token.
	loginTokenFormat = 2

	// DefaultTokenTTL is how long a token is valid by default.
	DefaultTokenTTL = time.Hour
	maxTokenTTL     = 30 * 24 * time.Hour
	maxTokenUses    = 100 // the token's record has an entry for each

	// tokenGrace is how long the record outlives the token, so that a late user
	// learns that the token has expired.
	tokenGrace = 24 * time.Hour
)

// Role is the role with which a machine joins.
type Role string

// The roles.
const (
	RoleMember  Role = "member"  // a learner until it has caught up, then a voter
	RoleLearner Role = "learner" // always a learner
)

// TokenRequest describes the token to create.
type TokenRequest struct {
	Role   Role          // "": RoleMember
	TTL    time.Duration // 0: DefaultTokenTTL
	Uses   int           // 0: 1
	Member uint64        // id reserved for the machine; 0: any
	By     string        // who creates it, for the list of tokens

	// Client makes it a login token for the user with this name, whose certificate
	// lives for CertTTL (0: Config.ClientTTL). Empty: a join token.
	Client  string
	CertTTL time.Duration
}

// TokenInfo is what the cluster knows of a token.
type TokenInfo struct {
	ID      string // Token.ID
	Role    Role   // of a join token
	Client  string // of a login token: the user
	Member  uint64 // 0: any
	By      string
	Created time.Time
	Expires time.Time
	Revoked time.Time     // zero: not revoked
	Left    int           // remaining uses
	Joined  []uint64      // members that were admitted with it
	CertTTL time.Duration // of the user's certificate; 0: Config.ClientTTL
}

// tokenRecord is a token in the ledger, in JSON.
type tokenRecord struct {
	Format  int        `json:"format"`
	Role    Role       `json:"role,omitempty"`
	Client  string     `json:"client,omitempty"`
	Life    int64      `json:"life,omitempty"` // of the user's certificate, in seconds
	Member  uint64     `json:"member,omitempty"`
	By      string     `json:"by,omitempty"`
	Created time.Time  `json:"created"`
	Expires time.Time  `json:"expires"`
	Revoked time.Time  `json:"revoked,omitzero"`
	Left    int        `json:"left"`
	Used    []tokenUse `json:"used,omitempty"`
}

// tokenUse is a machine or user that has used the token. A repeated request with the
// same key is not another use: the first answer was lost.
type tokenUse struct {
	Key    string `json:"key"` // hash of the public key, in hexadecimal
	Member uint64 `json:"member"`
}

// CreateToken creates a token and records it. The error is ErrTokenRequest for a bad
// request; any other error is the ledger's.
func (a *Authority) CreateToken(ctx context.Context, i TokenRequest) (Token, TokenInfo, error) {
	record, err := newTokenRecord(i, time.Now())
	if err != nil {
		return Token{}, TokenInfo{}, err
	}
	if err := a.Locked(); err != nil {
		return Token{}, TokenInfo{}, err // a locked member could not admit the machine
	}
	t := newToken(a.ca().root)
	done, err := a.config.Ledger.Commit(ctx, []Op{record.op(t.ID(), nil)})
	if err != nil {
		return Token{}, TokenInfo{}, fmt.Errorf("record the token: %w", err)
	}
	if !done {
		return Token{}, TokenInfo{}, fmt.Errorf("record the token: %w", ledger.ErrConflict) // impossible: two equal secrets of 256 bits
	}
	a.Audit(ctx, audit.Event{
		Kind: audit.Invite, Message: "token created", By: record.By, Subject: record.Member, Token: t.ID()[:16], NotAfter: record.Expires,
		Detail: fmt.Sprintf("for %s, %d uses", record.purpose(), record.Left),
	})
	return t, record.info(t.ID()), nil
}

func newTokenRecord(i TokenRequest, now time.Time) (tokenRecord, error) {
	if i.Role == "" && i.Client == "" {
		i.Role = RoleMember
	}
	if i.TTL == 0 {
		i.TTL = DefaultTokenTTL
	}
	if i.Uses == 0 {
		i.Uses = 1
	}
	r := tokenRecord{
		Format: tokenFormat, Role: i.Role, Member: i.Member, By: i.By,
		Created: now.UTC(), Expires: now.Add(i.TTL).UTC(), Left: i.Uses,
	}
	if i.Client != "" || i.CertTTL != 0 {
		r.Format, r.Client, r.Life = loginTokenFormat, i.Client, int64(i.CertTTL/time.Second)
		if err := checkClientToken(i); err != nil {
			return tokenRecord{}, err
		}
	}
	switch {
	case i.Client == "" && i.Role != RoleMember && i.Role != RoleLearner:
		return tokenRecord{}, fmt.Errorf("%w: role %q is none of member, learner", ErrTokenRequest, i.Role)
	case i.TTL < time.Second || i.TTL > maxTokenTTL:
		return tokenRecord{}, fmt.Errorf("%w: a TTL of %v is not between %v and %v", ErrTokenRequest, i.TTL, time.Second, maxTokenTTL)
	case i.Uses < 0 || i.Uses > maxTokenUses:
		return tokenRecord{}, fmt.Errorf("%w: %d uses are not between 1 and %d", ErrTokenRequest, i.Uses, maxTokenUses)
	case i.Member != 0 && i.Uses != 1:
		return tokenRecord{}, fmt.Errorf("%w: %d machines cannot use one member id", ErrTokenRequest, i.Uses)
	}
	return r, nil
}

// op replaces the old record, or requires that there is none if old is nil.
func (r tokenRecord) op(id string, old []byte) Op {
	raw, err := json.Marshal(r)
	if err != nil {
		panic(fmt.Sprintf("pki: encode a token's record: %v", err)) // JSON can encode all of its fields
	}
	op := Op{Bucket: tokensBucket, Key: []byte(id), Value: raw, Expires: r.recordExpiry(), If: Equals, Old: old}
	if old == nil {
		op.If = Absent
	}
	return op
}

// recordExpiry returns when the record may be deleted.
func (r tokenRecord) recordExpiry() time.Time {
	end := r.Expires
	if r.Revoked.After(end) {
		end = r.Revoked
	}
	return end.Add(tokenGrace)
}

func decodeToken(raw []byte) (tokenRecord, error) {
	var r tokenRecord
	if err := json.Unmarshal(raw, &r); err != nil {
		return r, fmt.Errorf("decode a token's record: %w", err)
	}
	if r.Format != tokenFormat && (r.Format != loginTokenFormat || r.Client == "") {
		return r, fmt.Errorf("%w: a token's record has format %d, this version reads %d and %d", ErrFormat, r.Format, tokenFormat, loginTokenFormat)
	}
	return r, nil
}

func (r tokenRecord) info(id string) TokenInfo {
	i := TokenInfo{
		ID: id, Role: r.Role, Client: r.Client, Member: r.Member, By: r.By,
		Created: r.Created, Expires: r.Expires, Revoked: r.Revoked, Left: r.Left,
		CertTTL: time.Duration(r.Life) * time.Second,
	}
	if r.Client != "" {
		return i
	}
	for _, u := range r.Used {
		i.Joined = append(i.Joined, u.Member)
	}
	return i
}

// Tokens returns all tokens, including those that ended less than a day ago, without
// their secrets.
func (a *Authority) Tokens(ctx context.Context) ([]TokenInfo, error) {
	return a.tokens(ctx, "")
}

func (a *Authority) tokens(ctx context.Context, prefix string) ([]TokenInfo, error) {
	items, err := a.config.Ledger.List(ctx, tokensBucket, []byte(prefix))
	if err != nil {
		return nil, fmt.Errorf("list the tokens: %w", err)
	}
	out := make([]TokenInfo, len(items))
	for i, item := range items {
		r, err := decodeToken(item.Value)
		if err != nil {
			return nil, err
		}
		out[i] = r.info(string(item.Key))
	}
	return out, nil
}

// RevokeToken revokes the token whose id begins with prefix, and returns it. Prefix
// may also be the token itself. The error is ErrTokenUnknown or ErrTokenAmbiguous if
// not exactly one token matches.
func (a *Authority) RevokeToken(ctx context.Context, prefix string) (TokenInfo, error) {
	if t, err := ParseToken(prefix); err == nil {
		prefix = t.ID()
	}
	id, err := a.findToken(ctx, strings.ToLower(prefix))
	if err != nil {
		return TokenInfo{}, err
	}
	r, err := a.updateToken(ctx, id, func(r *tokenRecord) error {
		if r.Revoked.IsZero() {
			r.Revoked = time.Now().UTC()
		}
		return nil
	})
	if err != nil {
		return TokenInfo{}, err
	}
	a.Audit(ctx, audit.Event{Kind: audit.Revoke, Message: "token revoked", Token: id[:16]})
	return r.info(id), nil
}

func (a *Authority) findToken(ctx context.Context, prefix string) (id string, err error) {
	if prefix == "" {
		return "", fmt.Errorf("%w: no id was given", ErrTokenUnknown)
	}
	found, err := a.tokens(ctx, prefix)
	switch {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "", fmt.Errorf("%w: no id begins with %q", ErrTokenUnknown, redactID(prefix))
	case len(found) > 1:
		return "", fmt.Errorf("%w: %d ids begin with %q", ErrTokenAmbiguous, len(found), redactID(prefix))
	}
	return found[0].ID, nil
}

// redactID keeps a mistyped token out of error messages.
func redactID(text string) string {
	if _, err := hex.DecodeString(text + strings.Repeat("0", len(text)%2)); err != nil {
		return "…"
	}
	return text
}
