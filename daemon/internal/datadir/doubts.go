// SPDX-License-Identifier: Apache-2.0

package datadir

// Doubts returns the reasons for which a member would not trust the intact data in a
// directory. It takes no lock, changes nothing, and ignores files that it cannot read.
// knowsMember is state.Machine.KnowsMember of that data; nil if it is unknown.
func Doubts(path string, knowsMember func(id uint64) bool) (reasons []string) {
	d := &Dir{path: path}
	if err := d.readMember(); err != nil && d.member.Format > dirFormat {
		reasons = append(reasons, err.Error())
	}
	if d.Joined() != nil && knowsMember != nil && !knowsMember(d.MemberID()) {
		reasons = append(reasons, "the member had joined and had not caught up yet, so it lacks acknowledged keys, users and revocations")
	}
	for _, name := range []string{OutdatedNote, SupersededNote, WipedNote} {
		if text, found, _ := d.ReadNote(name); found {
			reasons = append(reasons, "the member is "+name+": "+text)
		}
	}
	return reasons
}

// ClusterOf returns the cluster of the member in a directory, or zero if that is unknown, and
// whether the member knows that another cluster has replaced it. It takes no lock.
func ClusterOf(path string) (cluster uint64, superseded bool) {
	d := &Dir{path: path}
	if d.readMember() != nil {
		return 0, false
	}
	_, superseded, _ = d.ReadNote(SupersededNote) // a restore then decides by the times
	return d.ClusterID(), superseded
}
