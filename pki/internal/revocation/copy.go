// SPDX-License-Identifier: Apache-2.0

package revocation

import (
	"context"
	"crypto/sha256"

	"github.com/cleatd/cleat/pki/internal/ledger"
)

// CopyOutside adds the revocations of another cluster's [OutsideBucket] that this one lacks.
// It revokes each certificate as an administrator would, so no record of the other cluster
// reaches the ledger unchecked, and the audit log has each revocation.
func (g *Registry) CopyOutside(ctx context.Context, records [][]byte, by string) error {
	if len(records) == 0 {
		return nil
	}
	items := make([]ledger.Item, len(records))
	for i, record := range records {
		items[i].Value = record
	}
	there, err := decodeOutside(items, nil)
	if err != nil {
		return err
	}
	here, err := g.ledger.List(ctx, OutsideBucket, nil)
	if err != nil {
		return err
	}
	revoked := make(map[string]bool, len(here))
	for _, item := range here {
		revoked[string(item.Key)] = true
	}
	for _, c := range there {
		key := sha256.Sum256(c.Raw)
		if revoked[string(key[:])] {
			continue
		}
		r := RevokeRequest{Reason: c.Revoked.Reason, By: by}
		if r.checkReason() != nil {
			r.Reason = unspecified // a newer version may know more reasons
		}
		if _, err := g.RevokeOutside(ctx, c.Certificate, r); err != nil {
			return err
		}
	}
	return nil
}
