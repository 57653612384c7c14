// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// A revocation reads which certificates and tokens there are, and then commits. A certificate that
// is issued for one of them in between would survive. Reading again until nothing is new does not
// help, because a thief can renew faster than a lagging member reads. So a revocation first holds
// the name:
//
//	pki/holds:  <name>  ->  "administrator " or "holder ", and a random text
//
//	revocation:  set the hold, read, commit {if the hold is unchanged: revoke, delete the hold}
//	issuance:    commit {if there is no hold, and the credential is valid: record, delete the hold}
//
// Both are conditions of the ledger, so every member decides them alike when it applies the commit,
// whatever the proposer knew. An issuance is at one of three places in the log:
//
//   - Before the hold. The revocation reads its certificate, and revokes it too.
//   - Between the hold and the revocation. It is refused while the hold lasts. A hold expires, so
//     that a revocation that is interrupted does not block the name. An issuance that takes the hold
//     for expired deletes it, so the revocation fails its condition and begins again. A wrong clock
//     therefore costs time, but lets no certificate escape.
//   - After the revocation. Its credential is revoked.
//
// Not covered: a member of version 0.1.0 issues without these conditions.

// HoldsBucket has the names whose revocation is in progress.
const HoldsBucket = ledger.Prefix + "holds"

const (
	holdTTL = time.Minute

	administratorsHold = "administrator "
	holdersHold        = "holder "
)

// ErrRevoking is exported and documented by package pki.
var ErrRevoking = errors.New("pki: a revocation is in progress")

// Unheld returns the operation that belongs in each commit that issues a certificate of the name
// for a token or for another certificate.
func Unheld(name string) ledger.Op {
	return ledger.Op{Bucket: HoldsBucket, Key: []byte(name), If: ledger.Absent}
}

// CheckUnheld returns ErrRevoking if the name is held. Any other error is the ledger's.
func (g *Registry) CheckUnheld(ctx context.Context, name string) error {
	hold, err := g.ledger.Get(ctx, HoldsBucket, []byte(name))
	if err == nil && hold != nil {
		return errRevoking(name)
	}
	return err
}

func errRevoking(name string) error {
	return fmt.Errorf("%w for %s: try again in a minute", ErrRevoking, profile.QuoteName(name))
}

// hold holds a name, and returns the operation that requires and releases the hold.
//
// An administrator replaces a holder's hold, because that holder may be the thief. Administrators
// share theirs, so one of them always succeeds, and a repeated command releases what an
// interrupted one has left. A holder waits briefly for any other hold.
func (g *Registry) hold(ctx context.Context, name string, byAdministrator bool) (release ledger.Op, err error) {
	kind := holdersHold
	if byAdministrator {
		kind = administratorsHold
	}
	key, retry := []byte(name), backoff.Delay{Min: 10 * time.Millisecond, Max: time.Second}
	for range ledger.MaxAttempts {
		// Without a quorum this read fails with no effect, whereas the commit could take effect later.
		other, err := g.ledger.Get(ctx, HoldsBucket, key)
		if err != nil {
			return ledger.Op{}, err
		}
		if byAdministrator && bytes.HasPrefix(other, []byte(administratorsHold)) {
			return ledger.Swap(HoldsBucket, key, other, nil), nil
		}
		if byAdministrator || other == nil {
			op := ledger.Op{Bucket: HoldsBucket, Key: key, Value: []byte(kind + rand.Text())}
			op.Expires = g.confirmed(time.Now()).Add(holdTTL)
			if !byAdministrator {
				op.If = ledger.Absent
			}
			if done, err := g.ledger.Commit(ctx, []ledger.Op{op}); done || err != nil {
				return ledger.Swap(HoldsBucket, key, op.Value, nil), err
			}
		}
		if err := retry.Wait(ctx); err != nil {
			return ledger.Op{}, err
		}
	}
	return ledger.Op{}, errRevoking(name)
}
