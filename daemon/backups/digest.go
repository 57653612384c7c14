// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"time"

	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// DigestAt returns the digest that the writer of a chain had at a position. It returns false if the
// machine lacks the key with which the name of the position is masked.
func DigestAt(m *state.Machine, p chain.Position) (digest uint32, known bool) {
	salt, _ := m.LedgerGet(time.Time{}, ledgerBucket, []byte(saltKey)) // the store reports its own failure
	return p.Digest ^ (&archiver{salt: salt}).mask(p.Index), salt != nil
}
