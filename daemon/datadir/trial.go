// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"fmt"

	"github.com/cleatd/cleat/daemon/settings"
)

// A trial serves its data to everybody on the machine, so it must never open data that
// was stored behind TLS. TrialNote proves that only trials have run on a directory: a trial
// writes it before its first data, any other start removes it before it serves, and a join,
// a restore or a recovery changes the IDs for which it holds.

// HasRegularData reports whether a directory holds an agent, or a member that is not a
// trial's. It neither locks nor changes the directory.
func HasRegularData(path string) bool {
	facts, _ := Inspect(path, "") // the facts are valid despite an error
	if facts.Agent || facts.Joining {
		return true
	}
	d := &Dir{path: path}
	if facts.Blank || d.readMember() != nil { // Open refuses data without a valid member.json
		return false
	}
	_, trial, _ := d.ReadNote(TrialNote) // an unreadable note proves nothing
	return !trial
}

// CheckTrial refuses a directory that a trial must not open. Errors wrap ErrConfig.
func CheckTrial(path string) error {
	if !HasRegularData(path) {
		return nil
	}
	return fmt.Errorf("%w: data directory %s belongs to a regular member or agent, and is never served in plaintext: "+
		"start it as cleatd, or choose an empty --data-dir",
		settings.ErrConfig, path)
}

// NoteTrial is called under the lock at each start. For a trial it repeats CheckTrial, and any other
// start removes the note. Only Found writes it.
func (d *Dir) NoteTrial(trial bool) error {
	if trial {
		return CheckTrial(d.path)
	}
	if _, noted, _ := d.ReadNote(TrialNote); !noted { // as above; a member may have a directory of that name
		return nil
	}
	return d.RemoveNote(TrialNote)
}
