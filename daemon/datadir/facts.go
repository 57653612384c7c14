// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/raft"
)

// ReadFacts reads what decides the state of the member or the agent. It stops at a note that
// refuses the start: an unreadable later one must not hide that reason, or prevent a rejoin.
func (d *Dir) ReadFacts() (lifecycle.Facts, error) {
	f := d.layout()
	removal, err := d.ReadRemoval()
	if err != nil {
		return f, err
	}
	if removal != nil {
		f.Removed = true
		f.Exchanged = removal.Exchanged
		f.Peers = removal.Addresses
		f.RemovalSuspended = removal.Recovering || d.hasOldRecovery()

		repair, _ := d.ReadRepair() // without its token, the member is only removed
		f.RepairToken = repair.Token != ""
		return f, nil
	}
	f.WhyOutdated, f.Outdated, err = d.ReadNote(OutdatedNote)
	if err != nil || f.Reason() == lifecycle.Outdated {
		return f, err
	}
	f.Wiped, _, err = d.ReadNote(WipedNote)
	if err != nil {
		return f, err
	}
	supersession, err := d.readSupersession()
	f.Superseded = supersession.Message
	f.Yielded = supersession.Cause == ByRestore
	if err != nil || d.hasLog() { // raft checks those files
		return f, err
	}
	// Without its log, a founder would begin its cluster a second time, and any other member
	// would vote again in past terms.
	_, started, err := d.ReadNote(StartedNote)
	f.LogMissing = started || d.hasOldStart()
	return f, err
}

func (d *Dir) hasLog() bool { return raft.HasFiles(filepath.Join(d.path, "raft")) }

// Inspect reads a directory without locking or changing it, and without its notes. The
// error is the one with which Open would refuse the directory. The facts are valid even then.
func Inspect(path, raftLog string) (f lifecycle.Facts, err error) {
	d := &Dir{path: path}
	d.isAgent, _ = agent.Exists(d.AgentPath()) // if it is unreadable, so is member.json
	if d.hasMember() && !d.isAgent {
		memberErr := d.readMember()
		logErr := d.CheckRaftLog(raftLog)
		err = cmp.Or(memberErr, logErr)
	}
	f = d.layout()

	// Open finishes each of these changes, so only Inspect can see one.
	restorePending := exists(filepath.Join(path, restoredDir))
	movePending := !d.hasMember() && exists(filepath.Join(path, movingDir))
	f.Joining = d.JoinPending() || restorePending || movePending
	return f, cmp.Or(err, d.checkNoData(f))
}

// layout returns the facts that need no note.
func (d *Dir) layout() lifecycle.Facts {
	f := lifecycle.Facts{
		Agent:     d.isAgent,
		LoggedOut: d.isAgent && agent.LoggedOut(d.AgentPath()),
		Restoring: d.unfinishedRestore(),
		Blank:     d.member.Joined == nil && !d.isAgent,
	}
	for _, name := range dataDirs {
		_, err := os.Stat(filepath.Join(d.path, name))
		f.Blank = f.Blank && errors.Is(err, fs.ErrNotExist)
		if err == nil && !d.hasMember() {
			f.Orphan = cmp.Or(f.Orphan, name)
		}
	}
	return f
}

// replaceAdvice is for a directory whose member is unknown.
const replaceAdvice = "if its cluster runs, run cleatd join; " +
	"otherwise save the data with cleatd salvage, then restore that file or a backup with cleatd restore"

// checkNoData refuses a directory that has data but no member.json. A new member would
// destroy that data.
func (d *Dir) checkNoData(f lifecycle.Facts) error {
	switch f.Reason() {
	case lifecycle.Restoring:
		return settings.Refusef("data directory %s: cleatd restore was interrupted: run it again", d.path)
	case lifecycle.Orphaned:
		return settings.Refusef("data directory %s has %s/ but no member.json: "+replaceAdvice, d.path, f.Orphan)
	}
	return nil
}
