// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"math/big"

	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/profile"
	"github.com/cleatd/cleat/pki/internal/stepdb"
)

// record is what a Set needs of one revocation in the ledger. Requests wait while a new
// revocation is loaded, so the Set keeps the records and does not parse every certificate again.
type record struct {
	ids   []string // the bytes of the serial number, and of the issuedID
	until int64    // Unix time until which the revocation is needed; 0: forever

	parsed    bool // the certificate is known, and has given the fields below
	name      string
	notBefore int64
}

// recordKey is the digest of an item, so it changes with the item's value.
type recordKey [sha256.Size]byte

// readRecordsLocked returns the revocations in the replica.
func (s *Set) readRecordsLocked() (map[recordKey]*record, error) {
	records := make(map[recordKey]*record, len(s.records))
	for _, bucket := range []struct {
		name   string
		decode func(ledger.Item) (*record, error)
	}{{stepdb.RevokedBucket, s.ownRecord}, {OutsideBucket, recordOfOutside}} {
		items, err := s.replica.List(bucket.name, nil)
		if err != nil {
			return nil, fmt.Errorf("read which certificates are revoked: %w", err)
		}
		var text []byte
		for _, item := range items {
			text = append(append(text[:0], item.Key...), item.Value...)
			key := recordKey(sha256.Sum256(text))
			r := s.records[key]
			if r == nil || !r.parsed { // the ledger may have its certificate by now
				r, err = bucket.decode(item)
			}
			if err != nil {
				return nil, err
			}
			records[key] = r
		}
	}
	s.records = records
	return records, nil
}

// ownRecord decodes the revocation of a certificate of the cluster CA.
func (s *Set) ownRecord(item ledger.Item) (*record, error) {
	serial, ok := new(big.Int).SetString(string(item.Key), 10)
	if !ok {
		return nil, fmt.Errorf("%w: the revocation of %q, which is not a serial number", ledger.ErrFormat, item.Key)
	}
	r := &record{ids: []string{string(serial.Bytes())}, until: revocationExpiry(item.Value)}
	der, _ := s.replica.Get(stepdb.CertificatesBucket, item.Key) // a failure must not delay the revocation
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		return r, nil // it was signed elsewhere
	}
	// After a rotation it counts as an outside certificate, if its root is trusted as such.
	r.ids = append(r.ids, string(issuedID(leaf).Bytes()))
	r.parsed, r.name, r.notBefore = true, profile.Name(leaf), leaf.NotBefore.Unix()
	return r, nil
}

// recordOfOutside decodes the revocation of an outside certificate.
func recordOfOutside(item ledger.Item) (*record, error) {
	found, err := decodeOutside([]ledger.Item{item}, nil)
	if err != nil || len(found) == 0 {
		return new(record), err
	}
	c := found[0]
	return &record{
		ids: []string{string(issuedID(c.Certificate).Bytes())}, until: c.Revoked.expires.Unix(),
		parsed: true, name: outsideName(c.Certificate), notBefore: c.NotBefore.Unix(),
	}, nil
}
