// SPDX-License-Identifier: Apache-2.0

package state

import "github.com/cleatd/cleat/kv"

// A chunk of the history has at most this many changes and about this many
// bytes.
const (
	historyChunkChanges = 1000
	historyChunkBytes   = 1 << 20
)

// HistoryRequest selects changes of keys.
type HistoryRequest struct {
	Keys  kv.Range
	Since int64 // the oldest revision; zero: the oldest that is kept
	Limit int64 // zero: no limit

	// Check is called after every few hundred changes that were read. Its error
	// aborts the request.
	Check func() error
}

// OldestRevision returns the oldest revision that can be read.
func (m *Machine) OldestRevision() int64 { return max(m.store.Compacted(), 1) }

// History calls fn with the changes of a range, newest first, in chunks. It
// fails with an error of [auth.Rules.CheckRead] or of fn.
func (m *Machine) History(id Identity, r HistoryRequest, fn func([]kv.Event) error) error {
	check := m.readGuard(id, r.Keys.Key, r.Keys.End)
	if err := check(); err != nil {
		return err
	}
	history, left := m.store.History(r.Keys, r.Since), r.Limit
	for {
		limit := int64(historyChunkChanges)
		if r.Limit > 0 {
			limit = min(limit, left)
		}
		if limit == 0 {
			return nil
		}
		events, err := history.Next(int(limit), historyChunkBytes, r.Check)
		if err != nil || len(events) == 0 {
			return err
		}
		if err := check(); err != nil {
			return err
		}
		left -= int64(len(events))
		if err := fn(events); err != nil {
			return err
		}
	}
}
