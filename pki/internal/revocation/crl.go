// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"math/big"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Certificate revocation lists are for applications that verify cleat's certificates
// elsewhere; cleat's own listeners do not need them. The leader publishes one for
// each issuing key:
//
//	pki/crl:  <key id of the issuer, in hex>  ->  the list, in DER
//
// A list replaces exactly the list from which it was made, and has the next number.
// Two leaders at one moment can therefore not use the same number, and no revocation
// is lost. (smallstep's generator reads, adds and writes back without that check, so
// it stays off.)

const (
	crlBucket = ledger.Prefix + "crl"
	// A list is valid for crlLifetime and is replaced after crlInterval, so that
	// lists stay valid while the cluster has no leader for a day.
	crlLifetime = 48 * time.Hour
	crlInterval = 24 * time.Hour
	// crlRetry is the first delay after a failure.
	crlRetry = 5 * time.Second
	maxRetry = time.Minute
	// maxTimer bounds a timer: timers stop while a machine sleeps, and do not notice
	// that the clock was set.
	maxTimer = time.Minute
)

// Publisher signs and stores the revocation lists. It is safe for concurrent use.
type Publisher struct {
	registry *Registry
	replica  ledger.Replica
	removals Removals
	log      *slog.Logger
}

// Removals are the removed members. Either field may be nil.
type Removals struct {
	Has     func(member uint64) bool
	Changed func() <-chan struct{} // the same channel until a change closes it
}

// NewPublisher returns a Publisher of the registry's revocations. It also revokes the
// certificates of removed members. Without a replica Run does nothing.
func NewPublisher(r *Registry, replica ledger.Replica, removals Removals, log *slog.Logger) *Publisher {
	if removals.Changed == nil {
		never := make(chan struct{})
		removals.Changed = func() <-chan struct{} { return never }
	}
	return &Publisher{r, replica, removals, log}
}

// Run keeps the lists up to date until ctx is done. It returns nil.
func (p *Publisher) Run(ctx context.Context) error {
	if p.replica == nil {
		return nil
	}
	retry, loggedError := backoff.Delay{Min: crlRetry, Max: maxRetry}, ""
	var swept <-chan struct{} // of the removals whose certificates are revoked
	for {
		removed := p.removals.Changed()
		revoked, issuer := p.replica.Changed(stepdb.RevokedBucket), p.replica.Changed(ledger.CABucket)
		due, err := p.Update(ctx)
		if err == nil && removed != swept {
			if err = p.revokeRemovedMembers(ctx); err == nil {
				swept = removed
			}
		}
		if err == nil {
			retry.Reset()
			loggedError = ""
		} else if ctx.Err() == nil {
			if loggedError != err.Error() { // a locked CA stays locked for long: log it once
				p.log.Warn("revocation list not published; retrying", "err", err)
			}
			due, loggedError = time.Now().Add(retry.Next()), err.Error()
		}
		if !awaitCRL(ctx, due, revoked, issuer, removed) {
			return nil
		}
	}
}

// revokeRemovedMembers revokes the certificates of all removed members. An
// interrupted removal may have left their certificates unrevoked.
func (p *Publisher) revokeRemovedMembers(ctx context.Context) error {
	if p.removals.Has == nil {
		return nil
	}
	return p.registry.revokeMatching(ctx, func(i IssuedCertificate) bool { return i.Member != 0 && p.removals.Has(i.Member) })
}

// awaitCRL returns true when a list may be due, and false when ctx is done.
func awaitCRL(ctx context.Context, due time.Time, revoked, issuer, removed <-chan struct{}) bool {
	for ctx.Err() == nil && isFresh(time.Now(), due) {
		select {
		case <-ctx.Done():
		case <-revoked:
			return true
		case <-removed:
			return true
		case <-issuer:
			return true
		case <-time.After(min(time.Until(due), maxTimer)):
		}
	}
	return ctx.Err() == nil
}

// isFresh reports whether a list that is due at a time is valid and not due yet. It is not
// valid if it was signed before the clock was set back.
func isFresh(now, due time.Time) bool {
	return now.Before(due) && due.Sub(now) <= certificate.Backdate+crlInterval
}

// Update publishes the lists that are outdated, and returns when the next one is due.
// A list that cannot be signed, such as that of an imported intermediate without the
// key usage, does not prevent the others.
func (p *Publisher) Update(ctx context.Context) (due time.Time, err error) {
	entries, err := p.entries(ctx)
	if err != nil {
		return time.Time{}, err
	}
	var failed []error
	for _, i := range p.registry.ca.Issuers() {
		next, err := p.publish(ctx, i, entries[KeyID(i.Certificate)])
		if err != nil {
			failed = append(failed, fmt.Errorf("of issuer %s: %w", KeyID(i.Certificate), err))
			continue
		}
		if due.IsZero() || next.Before(due) {
			due = next
		}
	}
	return due, errors.Join(failed...)
}

// entries returns the revoked certificates by their issuer's key id. Certificates
// that the ledger does not have are assigned to the current issuer.
func (p *Publisher) entries(ctx context.Context) (map[string][]x509.RevocationListEntry, error) {
	items, err := p.registry.ledger.List(ctx, stepdb.RevokedBucket, nil)
	if err != nil || len(items) == 0 {
		return nil, err
	}
	certs, err := p.registry.ledger.List(ctx, stepdb.CertificatesBucket, nil)
	if err != nil {
		return nil, err
	}
	issued := make(map[string][]byte, len(certs))
	for _, c := range certs {
		issued[string(c.Key)] = c.Value
	}
	out := map[string][]x509.RevocationListEntry{}
	for _, item := range items {
		r, err := decodeRevocation(item)
		if err != nil {
			return nil, err
		}
		serial, ok := new(big.Int).SetString(string(item.Key), 10)
		if !ok {
			return nil, fmt.Errorf("%w: the revocation of %q, which is not a serial number", ledger.ErrFormat, item.Key)
		}
		by := KeyID(p.registry.ca.Issuers()[0].Certificate)
		if leaf, err := x509.ParseCertificate(issued[string(item.Key)]); err == nil && len(leaf.AuthorityKeyId) != 0 {
			by = hex.EncodeToString(leaf.AuthorityKeyId)
		}
		out[by] = append(out[by], x509.RevocationListEntry{ // no later than the list, which is backdated, too
			SerialNumber: serial, RevocationTime: r.RevokedAt.Add(-certificate.Backdate).UTC().Truncate(time.Second), ReasonCode: r.ReasonCode,
		})
	}
	for _, entries := range out {
		slices.SortFunc(entries, func(x, y x509.RevocationListEntry) int {
			return cmp.Or(x.RevocationTime.Compare(y.RevocationTime), x.SerialNumber.Cmp(y.SerialNumber))
		})
	}
	return out, nil
}

// publish publishes a new list of an issuer if the entries have changed or the old
// list is due. It returns when the next one is due.
func (p *Publisher) publish(ctx context.Context, i Issuer, entries []x509.RevocationListEntry) (due time.Time, err error) {
	if i.Locked != nil {
		return time.Time{}, fmt.Errorf("sign a list: %w", i.Locked)
	}
	raw, err := p.registry.ledger.Get(ctx, crlBucket, []byte(KeyID(i.Certificate)))
	if err != nil {
		return time.Time{}, err
	}
	now, number := time.Now().UTC().Truncate(time.Second), big.NewInt(1)
	if raw != nil {
		last, err := x509.ParseRevocationList(raw)
		if err != nil {
			return time.Time{}, fmt.Errorf("the list in the ledger: %w", err)
		}
		if old := last.ThisUpdate.Add(certificate.Backdate + crlInterval); isFresh(now, old) && sameEntries(last.RevokedCertificateEntries, entries) {
			return old, nil
		}
		number.Add(last.Number, number)
	}
	der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: number, ThisUpdate: now.Add(-certificate.Backdate), NextUpdate: now.Add(crlLifetime), RevokedCertificateEntries: entries,
	}, i.Certificate, i.Signer)
	if err != nil {
		return time.Time{}, fmt.Errorf("sign list %d: %w", number, err)
	}
	op := ledger.Swap(crlBucket, []byte(KeyID(i.Certificate)), raw, der)
	op.Expires = i.Certificate.NotAfter
	done, err := p.registry.ledger.Commit(ctx, []ledger.Op{op})
	if err == nil && !done {
		err = ledger.ErrConflict // another leader was faster; the next attempt continues from its list
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("save list %d: %w", number, err)
	}
	p.log.Info("revocation list published", "number", number.String(), "revoked", len(entries), "issuer", KeyID(i.Certificate))
	return now.Add(crlInterval), nil
}

func sameEntries(x, y []x509.RevocationListEntry) bool {
	return slices.EqualFunc(x, y, func(p, b x509.RevocationListEntry) bool {
		return bytes.Equal(p.SerialNumber.Bytes(), b.SerialNumber.Bytes()) &&
			p.RevocationTime.Equal(b.RevocationTime) && p.ReasonCode == b.ReasonCode
	})
}
