// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"crypto/x509"
	"log/slog"
	"math/big"
	"path/filepath"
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
