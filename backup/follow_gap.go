// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/kv"
)

// GapBytes returns the size of the changes that [Replay] proposes in parts between which the
// cluster serves no clients: those after the store's revision that the source has compacted.
// It is zero if they need only one command.
func GapBytes(s *file.Reader, f Contents, store *kv.Store) (bytes int, err error) {
	from := store.Revision()
	if from <= 1 || from >= f.Compacted {
		return 0, nil
	}
	err = eachChange(s, func(c kv.Change) error {
		if c.Main > from && c.Main <= f.Compacted {
			bytes += len(c.Key) + len(c.Record)
		}
		return nil
	})
	if bytes < replayBytes {
		return 0, err
	}
	return bytes, err
}
