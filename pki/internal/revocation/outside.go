// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"math/big"
	"time"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/pki/audit"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// OutsideBucket has the revocations of outside CAs' certificates, by the certificate's digest.
const OutsideBucket = ledger.Prefix + "revoked-outside"

// outsideProfile is what lists show in place of a profile.
const outsideProfile = "outside"

type outsideRecord struct {
	DER     []byte
	Time    time.Time
	Reason  string
	Expires time.Time // of the record
}

// issuedID identifies a certificate by its issuer's name and key, and its serial number.
// Hand-made CAs repeat serial numbers, so a CA never has the ID of a client's certificate.
// The Set keeps it among the cluster's serial numbers, which are shorter.
func issuedID(c *x509.Certificate) *big.Int {
	sum := sha256.Sum256(fmt.Appendf(nil, "%x %x %s %t", c.RawIssuer, c.AuthorityKeyId, c.SerialNumber, c.IsCA))
	return new(big.Int).SetBytes(sum[:])
}

// outsideName keeps the holders of outside certificates apart from the cluster's users.
func outsideName(c *x509.Certificate) string { return "\x00" + certificate.Holder(c) }

// HasOutside reports whether an outside CA's certificate is revoked, or has expired and
// has a revoked successor (see HasExpiredOfName).
func (s *Set) HasOutside(c *x509.Certificate) bool {
	serials := s.set.Load()
	return s.Has(issuedID(c)) || serials != nil && time.Now().After(c.NotAfter) && serials.names[outsideName(c)] >= max(1, c.NotBefore.Unix())
}

// RevokeOutside revokes a certificate of an outside CA, even an expired one, whose
// connections may still be open. An earlier revocation stays as it is.
func (g *Registry) RevokeOutside(ctx context.Context, c *x509.Certificate, r RevokeRequest) ([]IssuedCertificate, error) {
	if err := r.checkReason(); err != nil {
		return nil, err
	}
	now, key := time.Now().UTC(), sha256.Sum256(c.Raw)
	until := min(max(c.NotAfter.Unix(), now.Unix()), now.AddDate(100, 0, 0).Unix()) // JSON has no year 10000
	record := outsideRecord{c.Raw, now, r.Reason, time.Unix(until, 0).Add(stepdb.Grace)}
	op := ledger.Op{Bucket: OutsideBucket, Key: key[:], Value: ledger.Encode(record), Expires: record.Expires, If: ledger.Absent}
	done, err := g.ledger.Commit(ctx, []ledger.Op{op})
	if err == nil && !done {
		op.Value, err = g.ledger.Get(ctx, OutsideBucket, key[:])
	}
	if err != nil {
		return nil, err
	}
	if done {
		e := profile.Event(audit.Revoke, "outside certificate revoked", c)
		e.Name, e.Profile, e.Subject, e.By, e.Reason = certificate.Holder(c), outsideProfile, 0, r.By, r.Reason
		g.audit.Record(ctx, e)
	}
	return decodeOutside([]ledger.Item{{Value: op.Value}}, nil)
}

// ListOutside returns the revoked certificates of outside CAs.
func (g *Registry) ListOutside(ctx context.Context) ([]IssuedCertificate, error) {
	return decodeOutside(g.ledger.List(ctx, OutsideBucket, nil))
}

func decodeOutside(items []ledger.Item, err error) ([]IssuedCertificate, error) {
	var all []IssuedCertificate
	for _, item := range items {
		var r outsideRecord
		err = cmp.Or(err, json.Unmarshal(item.Value, &r))
		c, unparsed := x509.ParseCertificate(r.DER)
		if unparsed != nil {
			continue // crypto/x509 has become stricter, so handshakes refuse it too
		}
		all = append(all, IssuedCertificate{Certificate: c, Profile: outsideProfile, Revoked: &Revocation{
			Time: r.Time, Code: reasonCodes[r.Reason], Reason: r.Reason, expires: r.Expires,
		}})
	}
	if err != nil {
		return nil, fmt.Errorf("read the revocations of outside certificates: %w", err)
	}
	return all, nil
}
