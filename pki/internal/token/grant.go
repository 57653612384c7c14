// SPDX-License-Identifier: Apache-2.0

package token

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// A grant is the right to one certificate that has no record in the [Table]: a one-time token, or
// an ACME order that has proved a name. Grants are indexed by name, so that the revocation of the
// name finds them without comparing any clocks. A grant is spent by its use or by that revocation:
//
//	pki/grants:    <name> 00 <key>  ->  the expiry of both items, RFC 3339
//	pki/used_ott:  <key>            ->  the time of use, RFC 3339, or "revoked"
//
// The key is the SHA-256 of the grant's ID, in hexadecimal. A token that was created elsewhere with
// the provisioner's key is not in the index. Its creator can create another one anyway.
const (
	GrantsBucket = ledger.Prefix + "grants"
	SpentBucket  = ledger.Prefix + "used_ott"

	revokedGrant = "revoked"
)

func grantKey(id string) []byte {
	sum := sha256.Sum256([]byte(id))
	return []byte(hex.EncodeToString(sum[:]))
}

// IndexGrant returns the operation that lets the revocation of a name find a grant.
func IndexGrant(name, id string, expires time.Time) ledger.Op {
	expires = expires.Add(certificate.MaxClockDifference).UTC()
	return ledger.Op{
		Bucket: GrantsBucket, Key: append([]byte(name+"\x00"), grantKey(id)...),
		Value: []byte(expires.Format(time.RFC3339)), Expires: expires,
	}
}

// SpendGrant returns the operation that records the use of a grant, unless it is spent by then.
// The error is ErrTokenUsed, ErrTokenRevoked, or the ledger's.
//
// It reads first: without a quorum a read fails with no effect, whereas a commit could take effect
// after the client has gone.
func SpendGrant(ctx context.Context, l ledger.Ledger, id string, expires time.Time) (ledger.Op, error) {
	spent, err := l.Get(ctx, SpentBucket, grantKey(id))
	switch {
	case err != nil:
		return ledger.Op{}, fmt.Errorf("record the use of the token: %w", err)
	case string(spent) == revokedGrant:
		return ledger.Op{}, fmt.Errorf("%w with its name", ErrTokenRevoked)
	case spent != nil:
		return ledger.Op{}, fmt.Errorf("%w: it can be used only once", ErrTokenUsed)
	}
	return ledger.Op{
		Bucket: SpentBucket, Key: grantKey(id), Value: []byte(profile.FormatTime(time.Now())),
		If: ledger.Absent, Expires: expires.Add(certificate.MaxClockDifference),
	}, nil
}

// RevokeName returns an operation for each login token and unspent grant of a name, which revokes
// it. A login token without uses left counts, because it still repeats a login for the same key.
// So does an expired one, because another member's clock may be behind.
func (t *Table) RevokeName(ctx context.Context, name string) ([]ledger.Op, error) {
	tokens, err := t.ledger.List(ctx, Bucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the tokens: %w", err)
	}
	ops, err := t.revokeGrants(ctx, name)
	if err != nil {
		return nil, fmt.Errorf("list the one-time tokens and ACME orders: %w", err)
	}
	for _, item := range tokens {
		r, err := decodeToken(item.Value)
		if err != nil {
			return nil, err
		}
		if r.Client != "" && r.Client == name && r.Revoked.IsZero() {
			r.Revoked = time.Now().UTC()
			op := r.op(string(item.Key), item.Value)
			op.If, op.Old = ledger.Always, nil // a thief who logs in meanwhile must not make it fail
			ops = append(ops, op)
		}
	}
	return ops, nil
}

func (t *Table) revokeGrants(ctx context.Context, name string) (ops []ledger.Op, err error) {
	grants, err := t.ledger.List(ctx, GrantsBucket, []byte(name+"\x00"))
	if err != nil || len(grants) == 0 {
		return nil, err
	}
	items, err := t.ledger.List(ctx, SpentBucket, nil)
	if err != nil {
		return nil, err
	}
	spent := make(map[string]bool, len(items))
	for _, item := range items {
		spent[string(item.Key)] = true
	}
	for _, item := range grants {
		key := item.Key[len(name)+1:]
		if spent[string(key)] {
			continue
		}
		expires, _ := time.Parse(time.RFC3339, string(item.Value)) // zero: the item stays forever
		ops = append(ops, ledger.Op{Bucket: SpentBucket, Key: key, Value: []byte(revokedGrant), Expires: expires})
	}
	return ops, nil
}
