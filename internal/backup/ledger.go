// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"fmt"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
)

// The ledger has no equivalent in etcd: it contains the CA with its sealed
// keys, and issued and revoked certificates. It gets a bucket of its own, which
// etcd and its tools keep and ignore.

func (s *Source) writeLedger(w *tableWriter) error {
	if err := w.Bucket(file.Ledger); err != nil {
		return err
	}
	if s.Ledger != nil {
		return s.Ledger(w.Put)
	}
	return s.View.Ledger(w.Put)
}

// WalkLedger calls fn for each ledger item in a snapshot; one from etcd has
// none. The slices are valid only during the call. An error from fn stops it;
// other errors are [file.ErrDamaged].
func WalkLedger(s *file.Reader, fn func(state.LedgerItem) error) error {
	return s.Walk(file.Ledger, func(key, value []byte) error {
		item, err := state.DecodeLedgerItem(key, value)
		if err != nil {
			return fmt.Errorf("%w: %w", file.ErrDamaged, err)
		}
		return fn(item)
	})
}
