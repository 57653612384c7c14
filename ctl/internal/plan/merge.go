// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// Merge groups a plan's changes by the side that changed the key after a base revision.
type Merge struct {
	Ours      []Change // only the file
	Theirs    []string // only the store, so the plan would revert them
	Conflicts []string // both, in different ways
}

// Merge compares both sides of each change with the key at the revision of base, which it reads
// only if the store may have changed. If that fails, it returns the error, and as conflicts the
// keys that were written since.
func (p *Plan) Merge(ctx context.Context, base Source) (m Merge, err error) {
	if !slices.ContainsFunc(p.Changes, func(c Change) bool { return c.Kind == Added || c.Seen > base.Revision }) {
		return Merge{Ours: p.Changes}, nil
	}
	cursor := base.cursor()
	defer cursor.closeStream()
	for _, c := range p.Changes {
		var record *mvccpb.KeyValue
		if err == nil {
			record, err = cursor.find(ctx, c.Key)
		}
		isBase := func(value []byte, exists bool) bool {
			return exists == (record != nil) && bytes.Equal(value, record.GetValue())
		}
		switch {
		case err != nil && c.Seen > base.Revision:
			m.Conflicts = append(m.Conflicts, c.Key)
		case err != nil || isBase(c.Old, c.Kind != Added):
			m.Ours = append(m.Ours, c)
		case isBase(c.New, c.Kind != Deleted):
			m.Theirs = append(m.Theirs, c.Key)
		default:
			m.Conflicts = append(m.Conflicts, c.Key)
		}
	}
	return m, err
}
