// SPDX-License-Identifier: Apache-2.0

package clusterkey

import (
	"time"

	"github.com/cleatd/cleat/pki/internal/ledger"
)

// Restored returns what a restored cluster keeps of the items in Bucket: that the key with an ID
// was exported. That is so if the backup says so, or if the administrator has given the key.
func Restored(items map[string][]byte, id string, given bool, now time.Time) (ops []ledger.Op) {
	old, _ := decodeKeyState(items[keyStateKey]) // without it, the export is asked for again
	s := keyState{Format: keysFormat, Exported: old.Exported}
	if s.Exported == nil || s.Exported.Key != id {
		if !given {
			return nil
		}
		s.Exported = &keyExport{Key: id, At: now.UTC().Truncate(time.Second)}
	}
	return []ledger.Op{{Bucket: Bucket, Key: []byte(keyStateKey), Value: ledger.Encode(s)}}
}
