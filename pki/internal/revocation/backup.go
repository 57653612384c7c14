// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"crypto/x509"
	"log/slog"
	"maps"
	"math/big"
	"path/filepath"
	"slices"
	"time"

	"github.com/smallstep/certificates/db"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// CRLBucket has the newest list of each issuer that the cluster has ever had, by its KeyID.
const CRLBucket = crlBucket

// CRLNumber returns the number of a list in CRLBucket, or zero if it is corrupt.
func CRLNumber(der []byte) *big.Int {
	if list, err := x509.ParseRevocationList(der); err == nil && list.Number != nil {
		return list.Number
	}
	return new(big.Int)
}

// maxSerialBytes is the limit of RFC 5280. An issuedID is longer.
const maxSerialBytes = 20

// ReadSaved returns the serial numbers in a member's revoked.json as records of the ledger. The
// file has neither times nor reasons, and too little of outside certificates to make their records.
func ReadSaved(dir string, now time.Time) (ops []ledger.Op) {
	s := &Set{path: filepath.Join(dir, revokedFile), log: slog.New(slog.DiscardHandler)}
	for id, until := range s.readFile() {
		if len(id) > maxSerialBytes || until != 0 && until < now.Unix() {
			continue
		}
		r := db.RevokedCertificateInfo{Serial: new(big.Int).SetBytes([]byte(id)).String(), Reason: unspecified, RevokedAt: now.UTC()}
		if until != 0 {
			r.ExpiresAt = time.Unix(min(until, now.AddDate(100, 0, 0).Unix()), 0).Add(-stepdb.Grace).UTC() // JSON has no year 10000
		}
		ops = append(ops, stepdb.Set(stepdb.RevokedBucket, []byte(r.Serial), ledger.Encode(r)))
	}
	return ops
}

// Relatives finds the valid certificates of closed families in a ledger that a restore has merged
// from several. It is not safe for concurrent use.
type Relatives struct {
	families families
	closed   map[Family]revocationRecord // the zero record if it is corrupt
	expiries map[string]time.Time        // of the certificates
	revoked  map[string]bool
}

// NewRelatives returns a Relatives to which items are given by Scan.
func NewRelatives() *Relatives {
	return &Relatives{families{}, map[Family]revocationRecord{}, map[string]time.Time{}, map[string]bool{}}
}

// Scan reads one item of any bucket. It does not keep the slices.
func (r *Relatives) Scan(bucket string, key, value []byte) {
	switch bucket {
	case FamiliesBucket:
		r.families[string(key)] = Family(value)
	case ClosedBucket:
		r.closed[Family(key)], _ = decodeRevocation(ledger.Item{Key: key, Value: value}) // it is closed anyway
	case stepdb.CertificatesBucket:
		if leaf, err := x509.ParseCertificate(value); err == nil {
			r.expiries[string(key)] = leaf.NotAfter
		}
	case stepdb.RevokedBucket:
		r.revoked[string(key)] = true
	}
}

// Revoke returns the missing revocations. Each has the time and the reason of its family's. A
// certificate that had expired by that time needs none.
func (r *Relatives) Revoke() (ops []ledger.Op) {
	for _, serial := range slices.Sorted(maps.Keys(r.expiries)) {
		record, isClosed := r.closed[r.families.of(serial)]
		if isClosed && !r.revoked[serial] && r.expiries[serial].After(record.RevokedAt) {
			record.Serial, record.ExpiresAt = serial, r.expiries[serial]
			ops = append(ops, record.op())
		}
	}
	return ops
}
