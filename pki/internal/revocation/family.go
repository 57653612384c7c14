// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// Whoever has a certificate's key can renew it, and an operator cannot know which of its renewals a
// thief has copied. So a revocation covers a family: a certificate that was issued for a token or by
// an administrator, and all that descend from it. A renewal inherits the family of its predecessor.
//
//	pki/families:         <serial>  ->  the family
//	pki/closed_families:  <family>  ->  the record of the revocation, without a serial number
//
// A revocation first closes the family, and then lists and revokes its certificates. Each issuance
// requires that its family is open. That is a condition of the ledger, so every member decides it
// alike when it applies the commit, whatever the proposer knew:
//
//   - A certificate that is recorded before the family is closed is in the list.
//   - None is recorded afterwards, so a thief cannot starve the revocation by renewing.
//
// A revocation that is interrupted has closed only what it was meant to revoke, and can be repeated.
//
// Not covered: a member of version 0.1.0 issues without the condition, and records no family. Each
// of its certificates begins a family, whose name is the bare serial number.
const (
	FamiliesBucket = ledger.Prefix + "families"
	ClosedBucket   = ledger.Prefix + "closed_families"

	recordedFamily = "family/" // begins the name of every other family
)

// Family is the name of a family.
type Family string

// NewFamily returns the family that a certificate begins.
func NewFamily(leaf *x509.Certificate) Family {
	return Family(recordedFamily + leaf.SerialNumber.String())
}

// LoginFamily returns the family of a login. A token repeats a login for the same key even if it
// has no use left, so the family depends on nothing else.
func LoginFamily(tokenID string, publicKey []byte) Family {
	return Family(fmt.Sprintf("%s%x", recordedFamily, sha256.Sum256(append([]byte(tokenID), publicKey...))))
}

// Join returns the operations that add a new certificate to f, and require that f is open.
func (f Family) Join(leaf *x509.Certificate) []ledger.Op {
	record := ledger.Op{
		Bucket: FamiliesBucket, Key: []byte(leaf.SerialNumber.String()), Value: []byte(f),
		Expires: leaf.NotAfter.Add(stepdb.Grace),
	}
	return []ledger.Op{record, ledger.RequireAbsent(ClosedBucket, []byte(f))}
}

// Unrevoked returns the operation that requires that a certificate is not revoked. One that was
// superseded leaves its family open, but must not be renewed.
func Unrevoked(leaf *x509.Certificate) ledger.Op {
	return ledger.RequireAbsent(stepdb.RevokedBucket, []byte(leaf.SerialNumber.String()))
}

func (f Family) isRecorded() bool { return strings.HasPrefix(string(f), recordedFamily) }

// families are the items of FamiliesBucket.
type families map[string]Family

func (all families) of(serial string) Family {
	if f, found := all[serial]; found {
		return f
	}
	return Family(serial)
}

func (g *Registry) listFamilies(ctx context.Context) (families, error) {
	items, err := g.ledger.List(ctx, FamiliesBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("list the families of the certificates: %w", err)
	}
	all := make(families, len(items))
	for _, item := range items {
		all[string(item.Key)] = Family(item.Value)
	}
	return all, nil
}

// FamilyOf returns the family of a certificate.
func (g *Registry) FamilyOf(ctx context.Context, leaf *x509.Certificate) (Family, error) {
	serial := leaf.SerialNumber.String()
	f, err := g.ledger.Get(ctx, FamiliesBucket, []byte(serial))
	if err != nil {
		return "", fmt.Errorf("read the family of certificate %s: %w", serial, err)
	}
	if f == nil {
		return Family(serial), nil
	}
	return Family(f), nil
}

// IsClosed reports whether a revocation has closed a family.
func (g *Registry) IsClosed(ctx context.Context, f Family) (bool, error) {
	record, err := g.ledger.Get(ctx, ClosedBucket, []byte(f))
	return record != nil, err
}

// closeFamilies closes the families of the certificates. A family stays closed for as long as a
// certificate or a login token may last, also in another copy of the ledger that a restore merges.
func (g *Registry) closeFamilies(ctx context.Context, certs []IssuedCertificate, why cause) error {
	all, err := g.listFamilies(ctx)
	if err != nil {
		return err
	}
	now, closing := time.Now(), map[Family]bool{}
	var ops []ledger.Op
	for _, c := range slices.Backward(certs) { // the one that expires last is first
		f := all.of(c.SerialNumber.String())
		if closing[f] {
			continue
		}
		closing[f] = true
		expires := slices.MaxFunc([]time.Time{now, c.NotAfter}, time.Time.Compare).Add(profile.MaxTTL)
		ops = append(ops, ledger.Op{
			Bucket: ClosedBucket, Key: []byte(f), Value: ledger.Encode(why.record(now)), Expires: expires,
		})
	}
	for batch := range slices.Chunk(ops, batchSize) {
		if _, err := g.ledger.Commit(ctx, batch); err != nil { // it has no condition
			return err
		}
	}
	return nil
}
