// SPDX-License-Identifier: Apache-2.0

package datadir

// Doubts returns the reasons for which a member would not trust the intact data in a
// directory. It takes no lock, changes nothing, and ignores files that it cannot read.
func Doubts(path string) (reasons []string) {
	d := &Dir{path: path}
	if err := d.readMember(); err != nil && d.member.Format > dirFormat {
		reasons = append(reasons, err.Error())
	}
	for _, name := range []string{OutdatedNote, SupersededNote} {
		if text, found, _ := d.ReadNote(name); found {
			reasons = append(reasons, "the member is "+name+": "+text)
		}
	}
	return reasons
}
