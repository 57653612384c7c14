// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"fmt"
	"sync"
	"time"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
)

// etcd keeps no times and users of revisions, so they get a bucket of their own, as
// the ledger does. It is missing if the cluster has none.

func (s *Source) writeOrigins(w *tableWriter) error {
	begin := sync.OnceValue(func() error { return w.Bucket(file.Origins) })
	return s.View.Origins(time.Now(), func(key, value []byte) error {
		if err := begin(); err != nil {
			return err
		}
		return w.Put(key, value)
	})
}

func checkOrigins(s *file.Reader) error {
	return s.Walk(file.Origins, func(key, value []byte) error {
		if err := state.CheckOrigin(key, value); err != nil {
			return fmt.Errorf("%w: %w", file.ErrDamaged, err)
		}
		return nil
	})
}

func restoreOrigins(s *file.Reader, m *state.Machine) error {
	return m.LoadOrigins(func(add func(key, value []byte) error) error { return s.Walk(file.Origins, add) })
}
