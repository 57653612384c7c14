// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"

	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/pki/internal/ledger"
)

// confirmationsBucket has the last confirmation of each member, by its id in
// hexadecimal. The leader of a rotation reads them.
const (
	confirmationsBucket = ledger.Prefix + "ca-seen"
	confirmationFormat  = 1
)

// confirmation says which CA record a member uses. It is sent when the record is
// durable, so that the member never returns to an older one.
type confirmation struct {
	Format  int    `json:"format"`
	Version uint64 `json:"version"` // of the CA's record
	Issuer  string `json:"issuer"`  // of the member's certificate: fingerprint of the intermediate
}

func decodeConfirmation(raw []byte) (c confirmation, err error) {
	err = ledger.Decode("a member's CA confirmation", raw, &c, &c.Format, confirmationFormat)
	return c, err
}

// fingerprint identifies a CA certificate in the ledger.
func fingerprint(c *x509.Certificate) string {
	sum := sha256.Sum256(c.Raw)
	return hex.EncodeToString(sum[:])
}

// confirmCA tells the cluster, during a rotation, which CA record this member uses.
func (a *Authority) confirmCA(ctx context.Context) error {
	i := a.ca()
	if i.record.Rotation == nil {
		return nil
	}
	next := confirmation{Format: confirmationFormat, Version: i.record.Version}
	leaf := a.identity.Load().certificate.Leaf
	for _, g := range i.generations {
		if g.issued(leaf) {
			next.Issuer = fingerprint(g.intermediate)
		}
	}
	key := []byte(hexid.Padded(a.config.MemberID))
	known, err := a.config.Ledger.Get(ctx, confirmationsBucket, key)
	if err != nil {
		return err
	}
	if last, err := decodeConfirmation(known); err == nil && last.Issuer == next.Issuer && last.Version >= i.record.Rotation.Since {
		return nil // the record has changed, but not the step
	}
	_, err = a.config.Ledger.Commit(ctx, []Op{{Bucket: confirmationsBucket, Key: key, Value: ledger.Encode(next)}})
	return err
}
