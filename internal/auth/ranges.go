// SPDX-License-Identifier: Apache-2.0

package auth

import (
	"bytes"

	"github.com/cleatd/cleat/internal/keyrange"
)

// fewRanges is the number of ranges up to which firstOutside looks into each gap between the
// ranges, and so reads no key inside them. With more ranges it seeks to the next key, so that the
// number of keys also bounds its steps.
const fewRanges = 16

// firstOutside returns the first key that the set does not contain, or nil.
func firstOutside(s keyrange.Set, first FirstKey) ([]byte, error) {
	var from []byte // all keys before it are contained
	for rest := s; ; {
		if n := rest.StartedBy(from); n > 0 {
			end := rest[n-1].To
			if end == nil {
				return nil, nil
			}
			rest = rest[n:]
			if bytes.Compare(end, from) > 0 {
				from = end
			}
		}
		var to []byte
		if 0 < len(rest) && len(rest) <= fewRanges {
			to = rest[0].From
		}
		key, err := first(from, to)
		switch {
		case err != nil || key == nil && to == nil:
			return nil, err
		case key == nil:
			from = to
		case s.Contains(key):
			from = key
		default:
			return key, nil
		}
	}
}
