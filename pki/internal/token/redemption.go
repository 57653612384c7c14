// SPDX-License-Identifier: Apache-2.0

package token

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// Redemption is a request to use a token.
type Redemption struct {
	Token  Token
	Key    []byte    // public key that identifies the machine or user
	Time   time.Time // the requester's clock
	Member uint64    // the id for the machine if the token does not name one
	Login  bool      // to log in, not to join
}

// Check reports whether Redeem would succeed now. It counts no use.
func (t *Table) Check(ctx context.Context, r Redemption) (TokenInfo, error) {
	info, _, err := t.PrepareUse(ctx, r)
	return info, err
}

// PrepareUse is Check, and also returns the operation that counts the use if the token is
// still unchanged.
func (t *Table) PrepareUse(ctx context.Context, r Redemption) (TokenInfo, ledger.Op, error) {
	if err := t.checkRedemption(r, time.Now()); err != nil {
		return TokenInfo{}, ledger.Op{}, err
	}
	record, old, err := t.read(ctx, r.Token.ID())
	if err != nil {
		return TokenInfo{}, ledger.Op{}, err
	}
	info := record.info(r.Token.ID())
	_, err = record.redeem(r, time.Now())
	return info, record.op(r.Token.ID(), old), err
}

// Redeem counts a use of the token, and returns the token and the id for the
// new member. A repeated request with the same key gets the same id and is counted
// once.
//
// The error is ErrTokenDigest, ErrClock, ErrTokenUnknown, ErrTokenKind,
// ErrTokenRevoked, ErrTokenExpired or ErrTokenUsed. After any other error, which is
// the ledger's, the use may be counted; the request can be repeated.
func (t *Table) Redeem(ctx context.Context, r Redemption) (info TokenInfo, member uint64, err error) {
	if err := t.checkRedemption(r, time.Now()); err != nil {
		return TokenInfo{}, 0, err
	}
	record, err := t.update(ctx, r.Token.ID(), func(record *tokenRecord) error {
		member, err = record.redeem(r, time.Now())
		return err
	})
	if err != nil {
		return TokenInfo{}, 0, err
	}
	return record.info(r.Token.ID()), member, nil
}

// checkRedemption makes the checks that need no ledger.
func (t *Table) checkRedemption(r Redemption, now time.Time) error {
	if _, err := t.ca.Signers(); err != nil {
		return err // before a use is counted
	}
	if err := CheckRoot(r.Token, t.ca.Roots()); err != nil {
		return err
	}
	if difference := r.Time.Sub(now); difference.Abs() > certificate.MaxClockDifference {
		return fmt.Errorf("%w: it is %s on the requesting machine, and %s here; set the clocks, then try again",
			ErrClock, profile.FormatTime(r.Time), profile.FormatTime(now))
	}
	return nil
}

// CheckRoot returns ErrTokenDigest unless the token names one of the roots.
func CheckRoot(t Token, roots []*x509.Certificate) error {
	if RootIndex(t, roots) < 0 {
		return fmt.Errorf("%w: it was created for another cluster, or before the root was replaced", ErrTokenDigest)
	}
	return nil
}

// redeem counts one use.
func (r *tokenRecord) redeem(by Redemption, now time.Time) (member uint64, err error) {
	if by.Login != (r.Client != "") {
		return 0, fmt.Errorf("%w: it is for %s", ErrTokenKind, r.purpose())
	}
	if !r.Revoked.IsZero() {
		return 0, fmt.Errorf("%w at %s", ErrTokenRevoked, profile.FormatTime(r.Revoked))
	}
	if !now.Before(r.Expires) {
		return 0, fmt.Errorf("%w at %s, it is %s",
			ErrTokenExpired, profile.FormatTime(r.Expires), profile.FormatTime(now))
	}
	if r.Created.Sub(now) > certificate.MaxClockDifference { // it would outlive its TTL by as much
		err := fmt.Errorf("%w: the token was created at %s, here it is %s; create another one",
			ErrClock, profile.FormatTime(r.Created), profile.FormatTime(now))
		return 0, reason.Wrap(reason.TokenFromFuture, err)
	}
	key := fmt.Sprintf("%x", sha256.Sum256(by.Key))
	if at := slices.IndexFunc(r.Used, func(u tokenUse) bool { return u.Key == key }); at >= 0 {
		return r.Used[at].Member, nil
	}
	if r.Left <= 0 {
		return 0, fmt.Errorf("%w: it had %d uses", ErrTokenUsed, len(r.Used))
	}
	member = cmp.Or(r.Member, by.Member)
	r.Left--
	r.Used = append(r.Used, tokenUse{Key: key, Member: member})
	return member, nil
}

func (t *Table) read(ctx context.Context, id string) (tokenRecord, []byte, error) {
	raw, err := t.ledger.Get(ctx, Bucket, []byte(id))
	if err != nil {
		return tokenRecord{}, nil, fmt.Errorf("read the token: %w", err)
	}
	if raw == nil {
		return tokenRecord{}, nil, fmt.Errorf(
			"%w: this cluster did not create it, or it expired more than a day ago", ErrTokenUnknown)
	}
	r, err := decodeToken(raw)
	return r, raw, err
}

// update changes a token's record by compare-and-swap, and retries while others
// change it. That terminates, since each change is a use or the revocation.
func (t *Table) update(ctx context.Context, id string, change func(*tokenRecord) error) (tokenRecord, error) {
	for {
		r, old, err := t.read(ctx, id)
		if err != nil {
			return r, err
		}
		if err := change(&r); err != nil {
			return r, err
		}
		op := r.op(id, old)
		if bytes.Equal(op.Value, old) {
			return r, nil
		}
		done, err := t.ledger.Commit(ctx, []ledger.Op{op})
		if err != nil {
			return r, fmt.Errorf("record the use of the token: %w", err)
		}
		if done {
			return r, nil
		}
	}
}
