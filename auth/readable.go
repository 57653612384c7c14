// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"
	"errors"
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
	wanted := newKeyRange(key, end)
	var parts []Permission
	for _, part := range r.rightsOf(c.Name).reads {
		if bytes.Compare(part.from, wanted.from) < 0 {
			part.from = wanted.from
		}
		if compareEnds(part.to, wanted.to) > 0 {
			part.to = wanted.to
		}
		switch {
		case part.to == nil:
			parts = append(parts, Permission{Key: part.from, End: []byte{0}})
		case unboundedEnd(part.to): // only the empty key, which cannot exist
		case bytes.Compare(part.from, part.to) < 0:
			parts = append(parts, Permission{Key: part.from, End: part.to})
		}
	}
	if len(parts) == 0 {
		return nil, ErrDenied
	}
	return parts, nil
}
