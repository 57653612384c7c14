// SPDX-License-Identifier: Apache-2.0

package pki

import "context"

// CopyRevokedOutside revokes the certificates of outside CAs that another cluster has
// revoked. records are the values of its ledger in the bucket that [RestorableWithoutCA]
// accepts. Earlier revocations stay as they are.
func (a *Authority) CopyRevokedOutside(ctx context.Context, records [][]byte, by string) error {
	return a.issued.CopyOutside(ctx, records, by)
}
