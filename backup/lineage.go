// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/state"
)

// etcd's snapshots do not name their cluster, so the lineage gets a bucket of its own, as the
// ledger does. Snapshots of etcd and of earlier versions lack it.

func (s *Source) writeLineage(w *tableWriter) error {
	lineage, err := s.View.Lineage()
	if err != nil {
		return err
	}
	_ = w.Bucket(file.Lineage) // the writer keeps its first error
	return lineage.Encode(w.Put)
}

// restoreLineage limits each entry to the snapshot's revision, because the snapshot may have been
// cut at an earlier moment. It skips a malformed entry, since the data does not depend on it.
func restoreLineage(s *file.Reader, revision int64, m *state.Machine) error {
	lineage := state.Lineage{}
	err := s.Walk(file.Lineage, func(key, value []byte) error {
		lineage.Decode(key, value)
		return nil
	})
	if err != nil {
		return err
	}
	for cluster, kept := range lineage {
		lineage[cluster] = min(kept, revision)
	}
	return m.LoadLineage(lineage)
}
