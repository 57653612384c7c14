// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"errors"
	"slices"

	"github.com/cleatd/cleat/internal/keyrange"
)

// Readable returns the parts of a range that the caller may read, sorted and without
// overlaps. It fails as [Rules.CheckRead] does, but with ErrDenied only if there are
// none. The caller must not change their keys.
func (r *Rules) Readable(c Caller, key, end []byte) ([]Permission, error) {
	err := r.CheckRead(c, key, end)
	if err == nil {
		return []Permission{{Key: key, End: end}}, nil
	}
	if !errors.Is(err, ErrDenied) {
		return nil, err
	}
	wanted := keyrange.Of(key, end)
	var parts []Permission
	for _, allowed := range r.rightsOf(c.Name).reads {
		switch part := allowed.Intersect(wanted); {
		case part.To == nil:
			parts = append(parts, Permission{Key: part.From, End: []byte{0}})
		case keyrange.Unbounded(part.To): // only the empty key, which cannot exist
		case !part.Empty():
			parts = append(parts, Permission{Key: part.From, End: part.To})
		}
	}
	if len(parts) == 0 {
		return nil, ErrDenied
	}
	return parts, nil
}

// Reach reports whether a user's roles let it read all keys of a range, and write any of them.
// It does not consider the role root.
func (r *Rules) Reach(user string, key, end []byte) (readsAll, writesAny bool) {
	rights, keys := r.rightsOf(user), keyrange.Of(key, end)
	return rights.reads.Covers(keys), slices.ContainsFunc(rights.writes, keys.Overlaps)
}
