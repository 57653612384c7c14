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

const unspecified = "unspecified"

// reasonCodes are the reasons in RFC 5280 that apply to certificates of users and
// hosts. There is no certificateHold: a revocation is final.
var reasonCodes = map[string]int{
	unspecified:              0,
	"key-compromise":         1,
	"affiliation-changed":    3,
	"superseded":             4,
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

// Revoke revokes the certificates that an administrator selects, and returns them.
func (g *Registry) Revoke(ctx context.Context, r RevokeRequest) ([]IssuedCertificate, error) {
	if err := r.checkReason(); err != nil {
		return nil, err
	}
	for range ledger.MaxAttempts {
		found, err := g.findRevocable(ctx, r)
		if err != nil {
			return nil, err
		}
		now := time.Now()
		passed := g.confirmed(now)
		good := slices.DeleteFunc(found, func(i IssuedCertificate) bool { return passed.After(i.NotAfter) })
		if len(good) == 0 {
			return nil, fmt.Errorf("%w: nobody accepts it any more, so there is nothing to revoke", ErrCertificateExpired)
		}
		if done, err := g.revoke(ctx, good, r, now); err != nil || done {
			return good, err
		}
	}
	return nil, ledger.ErrConflict
}

// revoke records the revocations in one commit, and updates certs. It returns false
// if another request revoked one of them meanwhile.
func (g *Registry) revoke(ctx context.Context, certs []IssuedCertificate, r RevokeRequest, now time.Time) (bool, error) {
	var ops []ledger.Op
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

// revokeOp records an administrator's revocation, or adds its reason to an existing
// one.
func revokeOp(c IssuedCertificate, reason string, now time.Time) ledger.Op {
	serial := c.SerialNumber.String()
	record := revocationRecord{ByAdministrator: true, RevokedCertificateInfo: db.RevokedCertificateInfo{
		Serial: serial, ProvisionerID: string(c.Profile), ReasonCode: reasonCodes[reason], Reason: reason,
		RevokedAt: now.UTC(), ExpiresAt: c.NotAfter,
	}}
	if c.Revoked != nil {
		record.RevokedAt = c.Revoked.Time
	}
	if c.unrecorded || c.Revoked != nil && revocationExpiry(c.Revoked.record) == 0 {
		record.ExpiresAt = time.Time{} // nobody knows which certificates have this number, and when they expire
	}
	op := stepdb.Set(stepdb.RevokedBucket, []byte(serial), ledger.Encode(record))
	op.If = ledger.Absent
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
		now := time.Now()
		passed := g.confirmed(now)
		found, err := g.List(ctx, func(i IssuedCertificate) bool { return i.Revoked == nil && passed.Before(i.NotAfter) && fits(i) })
		if err != nil {
			return err
		}
		if done, err := g.revoke(ctx, found, RevokeRequest{Reason: "cessation-of-operation"}, now); err != nil || done {
			return err
		}
	}
	return ledger.ErrConflict
}

// RevokeCertificate revokes a certificate for its holder or the bearer of a token.
func (g *Registry) RevokeCertificate(ctx context.Context, leaf *x509.Certificate, code int, reason, by string) error {
	if err := CheckReasonCode(code); err != nil {
		return err
	}
	serial := leaf.SerialNumber.String()
	value, err := json.Marshal(db.RevokedCertificateInfo{
		Serial: serial, ProvisionerID: string(profile.Of(leaf)), ReasonCode: code, Reason: reason,
		RevokedAt: time.Now().UTC(), ExpiresAt: leaf.NotAfter,
	})
	if err != nil {
		return fmt.Errorf("revoke certificate %s: %w", serial, err)
	}
	op := stepdb.Set(stepdb.RevokedBucket, []byte(serial), value)
	op.If = ledger.Absent
	done, err := g.ledger.Commit(ctx, []ledger.Op{op})
	if err != nil {
		return fmt.Errorf("revoke certificate %s: %w", serial, err)
	}
	if !done {
		return fmt.Errorf("%w: %s of %s", ErrAlreadyRevoked, serial, profile.QuoteName(leaf.Subject.CommonName))
	}
	e := profile.Event(audit.Revoke, "certificate revoked", leaf)
	e.By, e.Reason = by, reason
	g.audit.Record(ctx, e)
	return nil
}
