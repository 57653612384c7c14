// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
)

// etcd's snapshots do not name their cluster, so the lineage gets a bucket of its own, as the
// ledger does. Snapshots of etcd and of earlier versions lack it.

func (s *Source) writeLineage(w *tableWriter) error {
	lineage, err := s.View.Lineage()
	if err != nil {
		return err
	}
	if s.Salvaged { // the clusters are related, but no revision is known to be whole
		lineage.Limit(0)
	}
	_ = w.Bucket(file.Lineage) // the writer keeps its first error
	return lineage.Encode(w.Put)
}

// ReadLineage returns the lineage of a snapshot up to a revision. It skips a malformed entry,
// since the data does not depend on it.
func ReadLineage(s *file.Reader, revision int64) (state.Lineage, error) {
	lineage := state.Lineage{}
	err := s.Walk(file.Lineage, func(key, value []byte) error {
		lineage.Decode(key, value)
		return nil
	})
	lineage.Limit(revision)
	return lineage, err
}

func restoreLineage(s *file.Reader, revision int64, m *state.Machine) error {
	lineage, err := ReadLineage(s, revision)
	if err != nil {
		return err
	}
	return m.LoadLineage(lineage)
}
