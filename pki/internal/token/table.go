// SPDX-License-Identifier: Apache-2.0

package token

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

const (
	// Bucket has the records by token ID.
	Bucket = ledger.Prefix + "tokens"

	tokenFormat = 1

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
// same key is not another use: the first response was lost.
type tokenUse struct {
	Key    string `json:"key"` // hash of the public key, in hexadecimal
	Member uint64 `json:"member"`
}

// Table is the join and login tokens in the ledger. It is safe for concurrent use.
type Table struct {
	ledger ledger.Ledger
	ca     CA
	audit  *audit.Log
}

// NewTable returns the table in the ledger.
func NewTable(l ledger.Ledger, ca CA, log *audit.Log) *Table { return &Table{l, ca, log} }

// Create creates a token and records it. The error is ErrTokenRequest for a bad
// request; any other error is the ledger's.
func (t *Table) Create(ctx context.Context, i TokenRequest) (Token, TokenInfo, error) {
	record, err := newTokenRecord(i, time.Now())
	if err != nil {
		return Token{}, TokenInfo{}, err
	}
	if _, err := t.ca.Signers(); err != nil {
		return Token{}, TokenInfo{}, err // a locked member could not admit the machine
	}
	token := newToken(t.ca.Roots()[0])
	done, err := t.ledger.Commit(ctx, []ledger.Op{record.op(token.ID(), nil)})
	if err != nil {
		return Token{}, TokenInfo{}, fmt.Errorf("record the token: %w", err)
	}
	if !done {
		return Token{}, TokenInfo{}, fmt.Errorf("record the token: %w", ledger.ErrConflict) // impossible: two equal secrets of 256 bits
	}
	t.audit.Record(ctx, audit.Event{
		Kind: audit.Invite, Message: "token created", By: record.By, Subject: record.Member, Token: token.ID()[:16], NotAfter: record.Expires,
		Detail: fmt.Sprintf("for %s, %d uses", record.purpose(), record.Left),
	})
	return token, record.info(token.ID()), nil
}

func newTokenRecord(i TokenRequest, now time.Time) (tokenRecord, error) {
	if i.Role == "" && i.Client == "" {
		i.Role = RoleMember
	}
	i.TTL = cmp.Or(i.TTL, DefaultTokenTTL)
	i.Uses = cmp.Or(i.Uses, 1)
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

// checkClientToken checks the fields that only login tokens have.
func checkClientToken(i TokenRequest) error {
	if i.Client == "" {
		return fmt.Errorf("%w: a certificate TTL without a client", ErrTokenRequest)
	}
	if err := profile.CheckUserName(i.Client); err != nil {
		return fmt.Errorf("%w: %w", ErrTokenRequest, err)
	}
	if i.Role != "" || i.Member != 0 {
		return fmt.Errorf("%w: a token for client %q cannot have a role or member id", ErrTokenRequest, i.Client)
	}
	if _, err := profile.CheckTTL(i.CertTTL, profile.DefaultClientTTL); err != nil {
		return fmt.Errorf("%w: %w", ErrTokenRequest, err)
	}
	return nil
}

func (r tokenRecord) purpose() string {
	if r.Client != "" {
		return fmt.Sprintf("client %q", r.Client)
	}
	return "a machine that joins as " + string(r.Role)
}

// op replaces the old record, or requires that there is none if old is nil.
func (r tokenRecord) op(id string, old []byte) ledger.Op {
	op := ledger.Swap(Bucket, []byte(id), old, ledger.Encode(r))
	op.Expires = r.recordExpiry()
	return op
}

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
		return r, fmt.Errorf("%w: a token's record has format %d, this version reads %d and %d", ledger.ErrFormat, r.Format, tokenFormat, loginTokenFormat)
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

// List returns the tokens whose ID begins with prefix.
func (t *Table) List(ctx context.Context, prefix string) ([]TokenInfo, error) {
	items, err := t.ledger.List(ctx, Bucket, []byte(prefix))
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

// Revoke revokes the token whose id begins with prefix, and returns it. Prefix
// may also be the token itself. The error is ErrTokenUnknown or ErrTokenAmbiguous if
// not exactly one token matches.
func (t *Table) Revoke(ctx context.Context, prefix string) (TokenInfo, error) {
	if token, err := Parse(prefix); err == nil {
		prefix = token.ID()
	}
	id, err := t.find(ctx, strings.ToLower(prefix))
	if err != nil {
		return TokenInfo{}, err
	}
	r, err := t.update(ctx, id, func(r *tokenRecord) error {
		if r.Revoked.IsZero() {
			r.Revoked = time.Now().UTC()
		}
		return nil
	})
	if err != nil {
		return TokenInfo{}, err
	}
	t.audit.Record(ctx, audit.Event{Kind: audit.Revoke, Message: "token revoked", Token: id[:16]})
	return r.info(id), nil
}

func (t *Table) find(ctx context.Context, prefix string) (id string, err error) {
	if prefix == "" {
		return "", fmt.Errorf("%w: no id was given", ErrTokenUnknown)
	}
	found, err := t.List(ctx, prefix)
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
