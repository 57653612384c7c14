// SPDX-License-Identifier: Apache-2.0

package consensus

// Diverge announces that the member's state no longer follows from its log. Its digest is
// not compared any more. Those of the others are, so none of them may take over its state.
func (m *Member) Diverge() {
	m.digestAt = func(uint64) (uint32, bool) { return 0, false }
}
