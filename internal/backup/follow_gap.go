// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/kv"
)

// hasGap reports whether the source has compacted changes that the store lacks. A cluster serves no
// clients during such a load, for two reasons. Between its parts, the keys are of different revisions.
// And the new permissions would apply to old values, which the source no longer shows to anybody.
//
// Without a gap, each part ends at a revision that the source can still be asked for, under the same
// permissions.
func hasGap(f Contents, store *kv.Store) bool { return store.Revision() < f.Compacted }

// GapBytes returns the size of the changes that [Replay] proposes while the cluster serves no clients:
// all of a load across a gap, and otherwise none.
func GapBytes(s *file.Reader, f Contents, store *kv.Store) (bytes int, err error) {
	if !hasGap(f, store) {
		return 0, nil
	}
	from := store.Revision()
	err = eachChange(s, func(c kv.Change) error {
		if c.Main > from {
			bytes += len(c.Key) + len(c.Record)
		}
		return nil
	})
	return bytes, err
}
