// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"path/filepath"

	"github.com/cleatd/cleat/internal/durable"
)

// Founding describes the first member of a new cluster.
type Founding struct {
	RaftLog    string
	Advertise  string // used if the settings have none; may be empty
	Trial      bool   // see TrialNote
	SecondSite bool   // see SecondSiteNote
}

// Found gives the directory to the first member of a new cluster, with new IDs. Data of a former
// member moves to kept/.
//
// The creation of state/ commits it. Until then the directory is blank, whatever its member.json
// says, so a crash leaves a machine without a cluster, and the next founding chooses new IDs again.
func (d *Dir) Found(f Founding) error {
	if err := d.moveAside(); err != nil {
		return err
	}
	if err := removeAll(d.path, agentDir, joiningDir); err != nil {
		return err
	}
	d.isAgent = false
	d.newMember(f.RaftLog)
	d.member.Advertise = f.Advertise
	if err := d.writeMember(); err != nil {
		return err
	}
	if f.Trial {
		if err := d.WriteNote(TrialNote, ""); err != nil {
			return err
		}
	}
	if f.SecondSite {
		if err := d.WriteNote(SecondSiteNote, ""); err != nil {
			return err
		}
	}
	return durable.Mkdir(filepath.Join(d.path, "state"))
}
