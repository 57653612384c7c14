// SPDX-License-Identifier: Apache-2.0

package state

// ReplayCost returns the disk space that a command of a follower would take in this member's
// state: growth is counted like [PutCost] and [LeaseCost], and deletes like [Machine.DeleteCost].
//
// Only keys and new leases have a cost. A cluster without space must still withdraw access,
// compact, and take over. A malformed command changes nothing, so its cost does not matter.
func (m *Machine) ReplayCost(command []byte) (growth int, deletes int64) {
	k, _, body, _ := splitCommand(command)
	switch k {
	case kindReplay, kindReplayPartial:
		f := fieldReader{rest: body}
		f.varint() // the revision before
		for _, c := range f.changes() {
			if c.Deleted {
				deletes += deletedKeyCost(c.Key) + int64(len(c.Key)) // the log has the key too
			} else {
				growth += keyOverhead + len(c.Record)
			}
		}
	case kindReplayLeases, kindReplayOwned:
		leases, _ := readReplayedLeases(k, body)
		for _, l := range leases {
			if _, known := m.leases.Lookup(l.ID); !known && l.TTL != 0 {
				growth += LeaseCost
			}
		}
	}
	return growth, deletes
}
