// SPDX-License-Identifier: Apache-2.0

package consensus

// Committed returns an index that every later leader of the member's cluster has, or zero
// if the checker cannot be sure of one.
func (m *Member) Committed() uint64 {
	for _, p := range m.history.pasts {
		if p.unreliable {
			return 0
		}
	}
	if m.history.abandoned {
		return 0
	}
	return m.history.committed.index
}
