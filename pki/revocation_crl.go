// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"math/big"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Certificate revocation lists are for programs that verify cleat's certificates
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
)

// crlSet is the lists by the issuer's key id. It never changes.
type crlSet map[string][]byte

// CRL returns the newest revocation list of an issuer, in DER, from memory. The
// issuer is its key id in hexadecimal, as in the authority key id of the
// certificates; "" is the current issuer. The error is ErrNoCRL.
func (a *Authority) CRL(issuer string) ([]byte, error) {
	var known crlSet
	if l := a.crls.Load(); l != nil {
		known = *l
	}
	if issuer == "" {
		issuer = a.ca().keyID()
	}
	if der := known[issuer]; der != nil {
		return der, nil
	}
	return nil, fmt.Errorf("%w of issuer %s: the leader publishes one when there is a quorum", ErrNoCRL, profile.QuoteName(issuer))
}

func (a *Authority) readCRLs() error {
	items, err := a.config.Replica.List(crlBucket, nil)
	if err != nil {
		return fmt.Errorf("read the revocation lists: %w", err)
	}
	next := make(crlSet, len(items))
	for _, item := range items {
		next[string(item.Key)] = item.Value
	}
	a.crls.Store(&next)
	return nil
}

// crlIssuers returns the trusted issuers whose keys the cluster has, the current one
// first.
func (a *Authority) crlIssuers() []*issuer {
	i := a.ca()
	if i.other == nil {
		return []*issuer{i}
	}
	return []*issuer{i, i.other}
}

func (i *issuer) keyID() string { return hex.EncodeToString(i.intermediate.SubjectKeyId) }

// PublishCRLs keeps the revocation lists up to date while this member leads, until
// ctx ends. A list is replaced when a certificate is revoked, when the issuer
// changes, and every day.
func (a *Authority) PublishCRLs(ctx context.Context) error {
	if a.config.Replica == nil {
		return nil
	}
	retry, loggedError := backoff.Delay{Min: crlRetry, Max: maxRetry}, ""
	for removals := true; ; {
		revoked, issuer := a.config.Replica.Changed(stepdb.RevokedBucket), a.config.Replica.Changed(ledger.CABucket)
		due, err := a.updateCRLs(ctx)
		if err == nil && removals {
			err = a.revokeRemovedMembers(ctx)
			removals = err != nil
		}
		if err == nil {
			retry.Reset()
			loggedError = ""
		} else if ctx.Err() == nil {
			if loggedError != err.Error() { // a locked CA stays locked for long: log it once
				a.log.Warn("revocation list not published; retrying", "err", err)
			}
			due, loggedError = time.Now().Add(retry.Next()), err.Error()
		}
		if !awaitCRL(ctx, due, revoked, issuer) {
			return nil
		}
	}
}

// awaitCRL returns true when a list may be due, and false when ctx ends.
func awaitCRL(ctx context.Context, due time.Time, revoked, issuer <-chan struct{}) bool {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-revoked:
			return true
		case <-issuer:
			return true
		case <-timer.C:
		}
		left := time.Until(due)
		if left <= 0 {
			return true
		}
		timer.Reset(min(left, maxTimer))
	}
}

// updateCRLs returns when the next list is due. A list that cannot be signed, such
// as that of an imported intermediate without the key usage, does not prevent the
// others.
func (a *Authority) updateCRLs(ctx context.Context) (due time.Time, err error) {
	entries, err := a.crlEntries(ctx)
	if err != nil {
		return time.Time{}, err
	}
	var failed []error
	for _, i := range a.crlIssuers() {
		next, err := a.updateCRL(ctx, i, entries[i.keyID()])
		if err != nil {
			failed = append(failed, fmt.Errorf("of issuer %s: %w", i.keyID(), err))
			continue
		}
		if due.IsZero() || next.Before(due) {
			due = next
		}
	}
	return due, errors.Join(failed...)
}

// crlEntries returns the revoked certificates by their issuer's key id. Certificates
// that the ledger does not have are assigned to the current issuer.
func (a *Authority) crlEntries(ctx context.Context) (map[string][]x509.RevocationListEntry, error) {
	items, err := a.config.Ledger.List(ctx, stepdb.RevokedBucket, nil)
	if err != nil || len(items) == 0 {
		return nil, err
	}
	certs, err := a.config.Ledger.List(ctx, stepdb.CertificatesBucket, nil)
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
			return nil, fmt.Errorf("%w: the revocation of %q, which is not a serial number", ErrFormat, item.Key)
		}
		by := a.ca().keyID()
		if leaf, err := x509.ParseCertificate(issued[string(item.Key)]); err == nil && len(leaf.AuthorityKeyId) != 0 {
			by = hex.EncodeToString(leaf.AuthorityKeyId)
		}
		out[by] = append(out[by], x509.RevocationListEntry{ // no later than the list, which is backdated, too
			SerialNumber: serial, RevocationTime: r.RevokedAt.Add(-profile.Backdate).UTC().Truncate(time.Second), ReasonCode: r.ReasonCode,
		})
	}
	for _, entries := range out {
		slices.SortFunc(entries, func(x, y x509.RevocationListEntry) int {
			return cmp.Or(x.RevocationTime.Compare(y.RevocationTime), x.SerialNumber.Cmp(y.SerialNumber))
		})
	}
	return out, nil
}

// updateCRL publishes a new list of an issuer if the entries have changed or the old
// list is due. It returns when the next one is due.
func (a *Authority) updateCRL(ctx context.Context, i *issuer, entries []x509.RevocationListEntry) (due time.Time, err error) {
	if i.locked != nil {
		return time.Time{}, fmt.Errorf("sign a list: %w", i.locked)
	}
	raw, err := a.config.Ledger.Get(ctx, crlBucket, []byte(i.keyID()))
	if err != nil {
		return time.Time{}, err
	}
	now, number := time.Now().UTC().Truncate(time.Second), big.NewInt(1)
	if raw != nil {
		last, err := x509.ParseRevocationList(raw)
		if err != nil {
			return time.Time{}, fmt.Errorf("the list in the ledger: %w", err)
		}
		if old := last.ThisUpdate.Add(profile.Backdate + crlInterval); now.Before(old) && sameEntries(last.RevokedCertificateEntries, entries) {
			return old, nil
		}
		number.Add(last.Number, number)
	}
	der, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: number, ThisUpdate: now.Add(-profile.Backdate), NextUpdate: now.Add(crlLifetime), RevokedCertificateEntries: entries,
	}, i.intermediate, i.signer)
	if err != nil {
		return time.Time{}, fmt.Errorf("sign list %d: %w", number, err)
	}
	op := Op{Bucket: crlBucket, Key: []byte(i.keyID()), Value: der, If: Equals, Old: raw, Expires: i.intermediate.NotAfter}
	if raw == nil {
		op.If = Absent
	}
	done, err := a.config.Ledger.Commit(ctx, []Op{op})
	if err == nil && !done {
		err = ledger.ErrConflict // another leader was faster; the next attempt continues from its list
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("save list %d: %w", number, err)
	}
	a.log.Info("revocation list published", "number", number.String(), "revoked", len(entries), "issuer", i.keyID())
	return now.Add(crlInterval), nil
}

func sameEntries(x, y []x509.RevocationListEntry) bool {
	return slices.EqualFunc(x, y, func(a, b x509.RevocationListEntry) bool {
		return bytes.Equal(a.SerialNumber.Bytes(), b.SerialNumber.Bytes()) &&
			a.RevocationTime.Equal(b.RevocationTime) && a.ReasonCode == b.ReasonCode
	})
}
