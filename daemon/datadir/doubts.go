// SPDX-License-Identifier: Apache-2.0

package datadir

// Doubts returns the reasons, as sentences for an operator, why the data in a directory may not be
// the cluster's even if every file is intact. A salvage warns of them, because its snapshot would
// otherwise pass for a complete copy.
//
// knowsMember is state.Machine.KnowsMember of that data, or nil if that is not available. Doubts
// takes no lock, changes nothing, and ignores files that it cannot read.
func Doubts(path string, knowsMember func(id uint64) bool) (reasons []string) {
	d := &Dir{path: path}
	err := d.readMember()
	formatTooNew := err != nil && d.member.Format > dirFormat
	if formatTooNew {
		reasons = append(reasons, err.Error())
	}
	// A member that has joined begins with an empty state, and has caught up with the cluster as
	// it was then only once that state knows the member itself.
	joined := d.Joined() != nil
	if joined && knowsMember != nil && !knowsMember(d.MemberID()) {
		reasons = append(reasons,
			"the member had joined and had not caught up yet, so it lacks acknowledged keys, users and revocations")
	}
	for _, name := range []string{OutdatedNote, SupersededNote, WipedNote} {
		text, found, _ := d.ReadNote(name) // an unreadable note is ignored
		if found {
			reasons = append(reasons, "the member is "+name+": "+text)
		}
	}
	return reasons
}

// ClusterOf returns the cluster of the member in a directory, or zero if that is unknown. It takes no lock.
func ClusterOf(path string) uint64 {
	d := &Dir{path: path}
	if err := d.readMember(); err != nil {
		return 0
	}
	return d.ClusterID()
}
