// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"crypto/x509"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/pki/internal/ledger"
)

// The end of a rotation revokes all certificates of the intermediate that it drops. The commit that
// changes the CA's record therefore also records the intermediate:
//
//	pki/revoked-issuers:  <key ID, in hex>  ->  "dropped"
//
// The state counts an item of a bucket with this prefix as a revocation, so it refuses the commands
// that a lagging member has verified before. The Set reads the bucket, so a member refuses the
// certificates as soon as it has applied the commit, even if it cannot open the new CA yet. The item
// never expires, and is deleted only if an administrator imports the same key again.
const issuersBucket = ledger.Prefix + "revoked-issuers"

// ReplaceIssuers returns the operations that belong in the commit that changes the trusted
// intermediates from old to next.
func ReplaceIssuers(old, next []*x509.Certificate) (ops []ledger.Op) {
	lacks := func(all []*x509.Certificate, c *x509.Certificate) bool {
		return !slices.ContainsFunc(all, func(other *x509.Certificate) bool { return KeyID(other) == KeyID(c) })
	}
	for _, c := range old {
		if lacks(next, c) {
			ops = append(ops, ledger.Op{Bucket: issuersBucket, Key: []byte(KeyID(c)), Value: []byte("dropped")})
		}
	}
	for _, c := range next {
		if lacks(old, c) {
			ops = append(ops, ledger.Op{Bucket: issuersBucket, Key: []byte(KeyID(c))})
		}
	}
	return ops
}

// Undropped returns the condition that no rotation has dropped the intermediate.
func Undropped(intermediate *x509.Certificate) ledger.Op {
	return ledger.RequireAbsent(issuersBucket, []byte(KeyID(intermediate)))
}

// HasIssuerOf reports whether a rotation has dropped the intermediate that signed the certificate.
func (s *Set) HasIssuerOf(leaf *x509.Certificate) bool {
	serials := s.set.Load()
	return serials != nil && serials.issuers[hex.EncodeToString(leaf.AuthorityKeyId)]
}

// readIssuers returns the key IDs of the dropped intermediates in the replica.
func (s *Set) readIssuers() (map[string]bool, error) {
	items, err := s.replica.List(issuersBucket, nil)
	if err != nil {
		return nil, fmt.Errorf("read which intermediates were dropped: %w", err)
	}
	dropped := make(map[string]bool, len(items))
	for _, item := range items {
		dropped[string(item.Key)] = true
	}
	return dropped, nil
}
