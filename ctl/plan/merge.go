// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"context"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Merge groups a plan's changes by the side that changed the key after a base revision.
type Merge struct {
	Ours      []Change // only the file
	Theirs    []string // only the store, so the plan would revert them
	Conflicts []string // both, in different ways
}

// Merge finds out which side has made each change of the plan. A change is the file's if the key
// has not been written since the revision of base, or only by the applies in the record. It is the
// store's if the file has not changed the key since the last apply. For all other keys, Merge reads
// the value at that revision, and checks which side still has it. A key that was written back to
// that value is a conflict: without a record, it looks the same as the rollback of an earlier apply
// of the file.
//
// A key that is missing both now and at that revision counts as the file's. The caller must find out
// from the history whether it has existed in between.
//
// If that read fails, Merge returns the error, and as conflicts the keys that were written since.
func (p *Plan) Merge(ctx context.Context, base Source, applied *Applied) (m Merge, err error) {
	cursor := base.cursor()
	defer cursor.closeStream()
	for _, c := range p.Changes {
		unchanged := c.Kind != Added && c.Seen <= base.Revision
		if unchanged || applied.Covers(c, base.Revision) {
			m.Ours = append(m.Ours, c)
			continue
		}
		if applied.repeats(c, base.Revision) {
			m.Theirs = append(m.Theirs, c.Key)
			continue
		}
		var record *mvccpb.KeyValue
		if err == nil {
			record, err = cursor.find(ctx, c.Key)
		}
		switch {
		case err == nil:
			mayReplace := c.Kind == Added || applied.agrees(c, base.Revision)
			m.add(c, hashOf(c.Key, record.GetValue(), record != nil), mayReplace)
		case c.Kind == Added:
			m.Ours = append(m.Ours, c)
		default:
			m.Conflicts = append(m.Conflicts, c.Key)
		}
	}
	return m, err
}

// add groups a change by the side that still has the hash of the base. mayReplace says that the
// store's side is no unseen rollback.
func (m *Merge) add(c Change, base string, mayReplace bool) {
	switch {
	case base == hashOf(c.Key, c.Old, c.Kind != Added) && mayReplace:
		m.Ours = append(m.Ours, c)
	case base == hashOf(c.Key, c.New, c.Kind != Deleted):
		m.Theirs = append(m.Theirs, c.Key)
	default:
		m.Conflicts = append(m.Conflicts, c.Key)
	}
}
