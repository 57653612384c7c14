// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/revocation"
)

// A member checks a credential, which is a token or another certificate, before it signs. The
// verdict may be outdated when the certificate is recorded: the member may lag, or a revocation may
// be in flight. So every certificate of a client or a server is recorded by one commit, whose
// conditions repeat the verdict where the ledger is applied:
//
//   - The token is unchanged, or the predecessor is not revoked.
//   - No revocation has closed the certificate's family; package revocation has the argument.
//   - No rotation has dropped a generation that the member trusted. Otherwise a lagging member would
//     exchange a certificate or a token of the dropped generation for a certificate of the new one.
//
// Nobody gets a certificate before that commit has succeeded.

// draft is a certificate that is signed, but not recorded.
type draft struct {
	chain []*x509.Certificate
	ops   []Op // record the certificate, and require or spend its token

	predecessor *x509.Certificate // nil: it is no renewal
	family      revocation.Family // empty: that of the predecessor, or else a new one
}

// issueDraft records the draft that prepare returns, and returns its chain. prepare checks the
// credential and signs. It is called again whenever a condition fails, so its error says which one.
// That terminates, since each failure is a use of the token, a revocation or a change of the CA.
func (a *Authority) issueDraft(ctx context.Context, prepare func() (draft, error)) ([]*x509.Certificate, error) {
	for {
		trusted := a.ca()
		d, err := prepare()
		if err != nil {
			return nil, err
		}
		if a.ca() != trusted {
			continue // prepare may have relied on a generation that trusted lacks
		}
		done, err := a.commitDraft(ctx, trusted, d)
		if err != nil {
			return nil, err
		}
		if done {
			return d.chain, nil
		}
	}
}

// commitDraft returns false if a condition has failed. This member then has the current CA. If the
// family is closed, the error is a [*Refusal] for a renewal, and ErrTokenRevoked for a login.
func (a *Authority) commitDraft(ctx context.Context, trusted *issuer, d draft) (done bool, err error) {
	leaf, ops := d.chain[0], slices.Clip(d.ops)
	family := cmp.Or(d.family, revocation.NewFamily(leaf))
	if d.predecessor != nil {
		family, err = a.issued.FamilyOf(ctx, d.predecessor)
		if err != nil {
			return false, err
		}
		ops = append(ops, revocation.Unrevoked(d.predecessor))
	}
	ops = append(ops, family.Join(leaf)...)
	for _, g := range trusted.generations {
		ops = append(ops, revocation.Undropped(g.intermediate))
	}
	done, err = a.config.Ledger.Commit(ctx, ops)
	if err != nil {
		return false, fmt.Errorf("record certificate %s: %w", leaf.SerialNumber, err)
	}
	if done {
		return true, nil
	}
	switch isClosed, err := a.issued.IsClosed(ctx, family); {
	case err != nil:
		return false, err
	case isClosed && d.predecessor != nil:
		return false, refuseCertificate(d.predecessor, ReasonRevoked, "was revoked")
	case isClosed:
		return false, fmt.Errorf("%w for this key, with the certificate that it gave", ErrTokenRevoked)
	}
	return false, a.refreshCA(ctx)
}

// signDraft signs a certificate for a request that the caller has checked.
func (a *Authority) signDraft(
	ctx context.Context, csr *x509.CertificateRequest, p Profile, s profile.Subject, ttl time.Duration,
) (draft, error) {
	i, recorder := *a.ca(), &opRecorder{Ledger: a.config.Ledger}
	i.ledger = recorder
	chain, err := i.sign(ctx, csr, p, s, ttl)
	if err != nil {
		return draft{}, fmt.Errorf("sign a %s certificate: %w", p, err)
	}
	return draft{chain: chain, ops: recorder.ops}, nil
}

// opRecorder reads from a ledger, but collects operations instead of committing them.
type opRecorder struct {
	Ledger
	ops []Op
}

func (r *opRecorder) Commit(_ context.Context, ops []Op) (bool, error) {
	r.ops = append(r.ops, ops...)
	return true, nil
}
