// SPDX-License-Identifier: Apache-2.0

package restore

import "github.com/cleatd/cleat/internal/state"

const maxRevision = state.MaxKnownRevision

// highestKnown returns the highest revision that the replaced member or any backup in the source
// has. The restored cluster must begin above it.
func (r *sourceSearch) highestKnown(chosen *candidate) int64 {
	highest := max(chosen.end.Revision, r.Member.revision)
	for _, c := range r.backups {
		highest = max(highest, c.end.Revision)
	}
	return highest
}
