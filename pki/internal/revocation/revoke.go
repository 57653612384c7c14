// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"cmp"
	"context"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/smallstep/certificates/db"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

const (
	unspecified = "unspecified"
	superseded  = "superseded" // the only reason that spares the rest of a family

	// batchSize keeps a commit far below the limit of a command, however many renewals a thief has made.
	batchSize = 1000
)

// reasonCodes are the reasons in RFC 5280 that apply to certificates of users and
// hosts. There is no certificateHold: a revocation is final.
var reasonCodes = map[string]int{
	unspecified:              0,
	"key-compromise":         1,
	"affiliation-changed":    3,
	superseded:               4,
	"cessation-of-operation": 5,
	"privilege-withdrawn":    9,
}

// Reasons returns the reasons that Revoke accepts.
func Reasons() []string { return slices.Sorted(maps.Keys(reasonCodes)) }

// CheckReasonCode returns ErrRevocationReason for a code that is not that of one of
// Reasons. Verifiers read removeFromCRL (8) in a full list as "not revoked".
func CheckReasonCode(code int) error {
	var known []string
	for _, reason := range Reasons() {
		if reasonCodes[reason] == code {
			return nil
		}
		known = append(known, fmt.Sprintf("%d (%s)", reasonCodes[reason], reason))
	}
	return fmt.Errorf("%w: %d is none of %s", ErrRevocationReason, code, strings.Join(known, ", "))
}

// revocationRecord is smallstep's record of a revocation, in JSON.
type revocationRecord struct {
	db.RevokedCertificateInfo
	ByAdministrator bool `json:",omitempty"` // nobody replaces the reason
}

// decodeRevocation decodes a record. Earlier versions stored reasons that have no
// meaning in a full list; they become unspecified.
func decodeRevocation(item ledger.Item) (revocationRecord, error) {
	var r revocationRecord
	if err := json.Unmarshal(item.Value, &r); err != nil {
		return r, fmt.Errorf("decode the revocation of certificate %s: %w", item.Key, err)
	}
	if r.ReasonCode < 0 || r.ReasonCode == 7 || r.ReasonCode == 8 || r.ReasonCode > 10 {
		r.ReasonCode, r.Reason = 0, unspecified
	}
	return r, nil
}

// RevokeRequest selects the certificates to revoke.
type RevokeRequest struct {
	Which  string // a serial number, or a name: all certificates with it
	Reason string // one of Reasons; "": unspecified
	By     string // who requested it

	// The ledger lacks certificates that were signed elsewhere with an imported key.
	DER        []byte // such a certificate, or any other of this CA; replaces Which
	Unrecorded bool   // Which is a serial number, and may be that of one

	Outside bool // DER may be an outside CA's certificate
}

// checkReason also sets the default.
func (r *RevokeRequest) checkReason() error {
	r.Reason = cmp.Or(r.Reason, unspecified)
	if _, known := reasonCodes[r.Reason]; !known {
		return fmt.Errorf("%w: %q is none of %s", ErrRevocationReason, r.Reason, strings.Join(Reasons(), ", "))
	}
	return nil
}

// Result is what a revocation has covered.
type Result struct {
	Certificates []IssuedCertificate // including those that were revoked before
	Tokens       int                 // of a name: login tokens, one-time tokens and ACME orders

	// Untraced is the certificate's name, if other valid certificates of that name may be of its
	// family without a record of that.
	Untraced string
}

// cause is why a certificate is revoked, and by whom.
type cause struct {
	code            int
	reason, by      string
	byAdministrator bool
}

func (r RevokeRequest) cause() cause { return cause{reasonCodes[r.Reason], r.Reason, r.By, true} }

// record returns the record of a revocation, without its certificate.
func (why cause) record(now time.Time) revocationRecord {
	info := db.RevokedCertificateInfo{ReasonCode: why.code, Reason: why.reason, RevokedAt: now.UTC()}
	return revocationRecord{RevokedCertificateInfo: info, ByAdministrator: why.byAdministrator}
}

// replaces reports whether the cause changes the record of a certificate that is revoked already.
func (why cause) replaces(c IssuedCertificate) bool {
	addsReason := !c.Revoked.final && why.reason != unspecified
	extends := c.unrecorded && revocationExpiry(c.Revoked.record) != 0
	return why.byAdministrator && (addsReason || extends)
}

// Revoke revokes what an administrator selects: a name with its tokens, or one certificate
// with its family.
func (g *Registry) Revoke(ctx context.Context, r RevokeRequest) (Result, error) {
	if err := r.checkReason(); err != nil {
		return Result{}, err
	}
	s, err := g.selectFor(ctx, r)
	if s.tokens > 0 {
		g.audit.Record(ctx, audit.Event{
			Kind: audit.Revoke, Message: "tokens revoked", Name: strings.TrimSpace(r.Which), By: r.By,
			Detail: fmt.Sprint(s.tokens, " in all"),
		})
	}
	if err != nil {
		return Result{}, err
	}
	certs, _, err := g.revokeAll(ctx, s.list, r.cause())
	if err != nil {
		return Result{}, err
	}
	result := Result{Certificates: unexpired(certs, g.confirmed(time.Now())), Tokens: s.tokens, Untraced: s.untraced}
	switch {
	case len(result.Certificates) > 0 || result.Tokens > 0:
		return result, nil
	case s.untraced != "":
		return result, fmt.Errorf("%w, and its renewals cannot be traced: if it was stolen, revoke the name %s",
			ErrCertificateExpired, profile.QuoteName(s.untraced))
	}
	return result, fmt.Errorf("%w: nobody accepts it any more, so there is nothing to revoke", ErrCertificateExpired)
}

// revokeAll revokes the listed certificates, and returns them and whether it has changed any. It
// includes those that have just expired, because a member's clock may be behind.
func (g *Registry) revokeAll(
	ctx context.Context, list func() ([]IssuedCertificate, error), why cause,
) (certs []IssuedCertificate, changed bool, err error) {
	for range ledger.MaxAttempts {
		certs, err = list()
		if err != nil {
			return nil, changed, err
		}
		certs = unexpired(certs, g.confirmed(time.Now()).Add(-certificate.MaxClockDifference))
		complete := true
		for batch := range slices.Chunk(certs, batchSize) {
			n, done, err := g.revoke(ctx, batch, why)
			if err != nil {
				return nil, changed, err
			}
			changed, complete = changed || n > 0, complete && done
		}
		if complete {
			return certs, changed, nil
		}
	}
	return nil, changed, ledger.ErrConflict
}

// revoke records the revocations in one commit, updates certs, and returns how many it has changed.
// done is false if another request has revoked one of them meanwhile.
func (g *Registry) revoke(ctx context.Context, certs []IssuedCertificate, why cause) (n int, done bool, err error) {
	now := time.Now()
	var ops []ledger.Op
	var changed []int
	for i, c := range certs {
		if c.Revoked != nil && !why.replaces(c) {
			continue
		}
		op := revokeOp(c, why, now)
		ops, changed = append(ops, op), append(changed, i)
		if c.mustRecord {
			ops = append(ops, stepdb.Set(stepdb.CertificatesBucket, op.Key, c.Raw))
		}
	}
	if len(ops) == 0 {
		return 0, true, nil
	}
	if done, err := g.ledger.Commit(ctx, ops); err != nil || !done {
		return 0, false, err
	}
	for _, i := range changed {
		what, since := "certificate revoked", now.UTC()
		if earlier := certs[i].Revoked; earlier != nil {
			what, since = "reason of a revocation replaced", earlier.Time
		}
		certs[i].Revoked = &Revocation{Time: since, Code: why.code, Reason: why.reason, final: why.byAdministrator}
		e := profile.Event(audit.Revoke, what, certs[i].Certificate)
		e.By, e.Reason = why.by, why.reason
		g.audit.Record(ctx, e)
	}
	return len(changed), true, nil
}

// op stores the record, and requires that there is none.
func (r revocationRecord) op() ledger.Op {
	op := stepdb.Set(stepdb.RevokedBucket, []byte(r.Serial), ledger.Encode(r))
	op.If = ledger.Absent
	return op
}

// revokeOp records a revocation, or adds its reason to an existing one.
func revokeOp(c IssuedCertificate, why cause, now time.Time) ledger.Op {
	record := why.record(now)
	record.Serial, record.ProvisionerID, record.ExpiresAt = c.SerialNumber.String(), string(c.Profile), c.NotAfter
	if c.Revoked != nil {
		record.RevokedAt = c.Revoked.Time
	}
	if c.unrecorded || c.Revoked != nil && revocationExpiry(c.Revoked.record) == 0 {
		record.ExpiresAt = time.Time{} // nobody knows which certificates have this number, and when they expire
	}
	op := record.op()
	if c.Revoked != nil {
		op.If, op.Old = ledger.Equals, c.Revoked.record
	}
	return op
}

// RevokeMember revokes the unexpired certificates of a member.
func (g *Registry) RevokeMember(ctx context.Context, member uint64) error {
	return g.revokeMatching(ctx, func(i IssuedCertificate) bool { return i.Member == member })
}

func (g *Registry) revokeMatching(ctx context.Context, fits func(IssuedCertificate) bool) error {
	list := func() ([]IssuedCertificate, error) {
		return g.List(ctx, func(i IssuedCertificate) bool { return i.Revoked == nil && fits(i) })
	}
	_, _, err := g.revokeAll(ctx, list, RevokeRequest{Reason: "cessation-of-operation"}.cause())
	return err
}

// RevokeCertificate revokes a certificate with its family, for its holder or the bearer of a token.
// The family is revoked also if the certificate was superseded before; only a token can ask for that.
func (g *Registry) RevokeCertificate(ctx context.Context, leaf *x509.Certificate, code int, reason, by string) error {
	if err := CheckReasonCode(code); err != nil {
		return err
	}
	c, why := IssuedCertificate{Certificate: leaf, Profile: profile.Of(leaf)}, cause{code: code, reason: reason, by: by}
	find := func() ([]IssuedCertificate, error) {
		revoked, err := g.listRevocations(ctx)
		c.Revoked = revoked[leaf.SerialNumber.String()]
		return []IssuedCertificate{c}, err
	}
	s, err := g.selectFamily(ctx, c, find, why)
	changed := false
	if err == nil {
		_, changed, err = g.revokeAll(ctx, s.list, why)
	}
	switch {
	case err != nil:
		return fmt.Errorf("revoke certificate %s: %w", leaf.SerialNumber, err)
	case !changed && c.Revoked != nil:
		return fmt.Errorf("%w: %s of %s", ErrAlreadyRevoked, leaf.SerialNumber, profile.QuoteName(leaf.Subject.CommonName))
	}
	return nil
}
