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

	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

const (
	unspecified = "unspecified"
	superseded  = "superseded" // the only reason that spares the renewals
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
	WithRenewals    bool `json:",omitempty"` // its renewals are revoked too, also those that a restore finds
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

	// Untraced is the certificate's name, if other valid certificates of that name may be
	// renewals of it whose predecessors are not recorded.
	Untraced string
}

// Revoke revokes what an administrator selects: a name with its tokens, or one certificate
// with its renewals.
func (g *Registry) Revoke(ctx context.Context, r RevokeRequest) (Result, error) {
	if err := r.checkReason(); err != nil {
		return Result{}, err
	}
	name, err := g.nameOf(ctx, r)
	if err != nil {
		return Result{}, err
	}
	for { // an attempt fails only if another request has revoked something, or the hold has expired
		release, err := g.hold(ctx, name, true)
		if err != nil {
			return Result{}, err
		}
		s, err := g.selectFor(ctx, r, name)
		if err != nil {
			return Result{}, err
		}
		done, err := g.revoke(ctx, s.certificates, r, append(s.tokenOps, release)...)
		if err != nil {
			return Result{}, err
		}
		if done {
			return g.conclude(ctx, s, r, name)
		}
	}
}

// conclude records the tokens of a committed selection in the audit log, and returns the result.
func (g *Registry) conclude(ctx context.Context, s selection, r RevokeRequest, name string) (Result, error) {
	result := Result{Certificates: unexpired(s.certificates, g.confirmed(time.Now())), Tokens: len(s.tokenOps)}
	if result.Tokens > 0 {
		g.audit.Record(ctx, audit.Event{
			Kind: audit.Revoke, Message: "tokens revoked", Name: name, By: r.By,
			Detail: fmt.Sprint(result.Tokens, " in all"),
		})
	}
	if s.untraced {
		result.Untraced = name
	}
	switch {
	case len(result.Certificates) > 0 || result.Tokens > 0:
		return result, nil
	case s.untraced:
		return result, fmt.Errorf("%w, and its renewals cannot be traced: if it was stolen, revoke the name %s",
			ErrCertificateExpired, profile.QuoteName(name))
	}
	return result, fmt.Errorf("%w: nobody accepts it any more, so there is nothing to revoke", ErrCertificateExpired)
}

// revoke records the revocations in one commit with ops, and updates certs. It returns false
// if a condition has failed, such as when another request revoked one of them meanwhile.
func (g *Registry) revoke(
	ctx context.Context, certs []IssuedCertificate, r RevokeRequest, ops ...ledger.Op,
) (bool, error) {
	now := time.Now()
	var changed []int
	for i, c := range certs {
		if c.Revoked != nil && (c.Revoked.final || r.Reason == unspecified) && (!c.unrecorded || revocationExpiry(c.Revoked.record) == 0) {
			continue
		}
		op := revokeOp(c, r.Reason, now)
		ops, changed = append(ops, op), append(changed, i)
		if c.mustRecord {
			ops = append(ops, stepdb.Set(stepdb.CertificatesBucket, op.Key, c.Raw))
		}
	}
	if len(ops) == 0 {
		return true, nil
	}
	if done, err := g.ledger.Commit(ctx, ops); err != nil || !done {
		return false, err
	}
	for _, i := range changed {
		what, since := "certificate revoked", now.UTC()
		if earlier := certs[i].Revoked; earlier != nil {
			what, since = "reason of a revocation replaced", earlier.Time
		}
		certs[i].Revoked = &Revocation{Time: since, Code: reasonCodes[r.Reason], Reason: r.Reason, final: true}
		e := profile.Event(audit.Revoke, what, certs[i].Certificate)
		e.By, e.Reason = r.By, r.Reason
		g.audit.Record(ctx, e)
	}
	return true, nil
}

// newRecord returns the record of a revocation whose reason an administrator may replace.
func newRecord(leaf *x509.Certificate, code int, reason string, now time.Time) revocationRecord {
	info := db.RevokedCertificateInfo{
		Serial: leaf.SerialNumber.String(), ProvisionerID: string(profile.Of(leaf)), ReasonCode: code, Reason: reason,
		RevokedAt: now.UTC(), ExpiresAt: leaf.NotAfter,
	}
	return revocationRecord{RevokedCertificateInfo: info, WithRenewals: code != reasonCodes[superseded]}
}

// op stores the record, and requires that there is none.
func (r revocationRecord) op() ledger.Op {
	op := stepdb.Set(stepdb.RevokedBucket, []byte(r.Serial), ledger.Encode(r))
	op.If = ledger.Absent
	return op
}

// revokeOp records an administrator's revocation, or adds its reason to an existing
// one.
func revokeOp(c IssuedCertificate, reason string, now time.Time) ledger.Op {
	record := newRecord(c.Certificate, reasonCodes[reason], reason, now)
	record.ByAdministrator, record.ProvisionerID = true, string(c.Profile)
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
	for range ledger.MaxAttempts {
		passed := g.confirmed(time.Now())
		found, err := g.List(ctx, func(i IssuedCertificate) bool { return i.Revoked == nil && passed.Before(i.NotAfter) && fits(i) })
		if err != nil {
			return err
		}
		if done, err := g.revoke(ctx, found, RevokeRequest{Reason: "cessation-of-operation"}); err != nil || done {
			return err
		}
	}
	return ledger.ErrConflict
}

// RevokeCertificate revokes a certificate with its renewals, for its holder or the bearer of
// a token.
func (g *Registry) RevokeCertificate(ctx context.Context, leaf *x509.Certificate, code int, reason, by string) error {
	if err := CheckReasonCode(code); err != nil {
		return err
	}
	for range ledger.MaxAttempts {
		_, revoked, err := g.Lookup(ctx, leaf.SerialNumber)
		if err != nil {
			return err
		}
		if revoked {
			return fmt.Errorf("%w: %s of %s", ErrAlreadyRevoked,
				leaf.SerialNumber, profile.QuoteName(leaf.Subject.CommonName))
		}
		done, err := g.revokeForHolder(ctx, leaf, code, reason, by)
		if err != nil {
			return fmt.Errorf("revoke certificate %s: %w", leaf.SerialNumber, err)
		}
		if done {
			return nil
		}
	}
	return ledger.ErrConflict
}

// revokeForHolder returns false if another request has interfered.
func (g *Registry) revokeForHolder(
	ctx context.Context, leaf *x509.Certificate, code int, reason, by string,
) (bool, error) {
	release, err := g.hold(ctx, profile.Name(leaf), false)
	if err != nil {
		return false, err
	}
	certs := []IssuedCertificate{{Certificate: leaf}}
	if code != reasonCodes[superseded] {
		renewals, _, err := g.renewalsOf(ctx, certs[0])
		if err != nil {
			return false, err
		}
		certs = append(certs, slices.DeleteFunc(renewals, func(c IssuedCertificate) bool { return c.Revoked != nil })...)
	}
	ops := []ledger.Op{release}
	for _, c := range certs {
		ops = append(ops, newRecord(c.Certificate, code, reason, time.Now()).op())
	}
	done, err := g.ledger.Commit(ctx, ops)
	if err == nil && !done {
		_, err = g.ledger.Commit(ctx, []ledger.Op{release}) // the next attempt would wait for it
	}
	if !done {
		return false, err
	}
	for _, c := range certs {
		e := profile.Event(audit.Revoke, "certificate revoked", c.Certificate)
		e.By, e.Reason = by, reason
		g.audit.Record(ctx, e)
	}
	return true, nil
}
