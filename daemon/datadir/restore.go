// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"

	"github.com/cleatd/cleat/daemon/agent"
	"github.com/cleatd/cleat/internal/durable"
)

// A restore builds the new member beside the old one:
//
//	restoring/       the incomplete member
//	restoring.done/  the complete member, after a rename
//
// Until that rename the old member starts as before, and a directory without one does not
// start. From then on the directory belongs to the new member, which finishRestore moves
// into place, at once or at the next start.
const (
	restoringDir = "restoring"
	restoredDir  = "restoring.done"
)

// ScratchPath returns where a restore replays a chain. Whoever locks the data directory
// deletes what a killed process has left there.
func ScratchPath(dataDir string) string { return filepath.Join(dataDir, "replay.tmp") }

// OpenToReplace locks a directory for a restore or a join, whatever state its member is in.
// It finishes an interrupted change of owner, and creates no member. occupied reports
// whether the directory has data or an agent that somebody may miss.
func OpenToReplace(path string) (d *Dir, occupied bool, err error) {
	if err := durable.MkdirAll(path); err != nil {
		return nil, false, dataDirError(err)
	}
	d, err = openLocked(path, "", func(d *Dir, _ string) (err error) {
		neverRan := exists(filepath.Join(path, restoredDir))
		if err := d.finishChanges(); err != nil {
			return err
		}
		if err := d.discardOldRestore(); err != nil {
			return err
		}
		if d.readMember() != nil {
			d.member = memberFile{}
		}
		d.isAgent, err = agent.Exists(d.AgentPath())
		occupied = !neverRan && d.isOccupied()
		return err
	})
	return d, occupied, err
}

func (d *Dir) isOccupied() bool {
	return d.isAgent || slices.ContainsFunc(dataDirs, func(name string) bool {
		return exists(filepath.Join(d.path, name))
	})
}

// BeginRestore returns an empty directory with new IDs, which must not be closed.
// FinishRestore or AbortRestore follows.
func (d *Dir) BeginRestore(raftLog string) (*Dir, error) {
	staged := &Dir{path: filepath.Join(d.path, restoringDir)}
	staged.newMember(raftLog)
	staged.member.Advertise = d.member.Advertise // the settings may have none
	if err := d.removeOldRestoreMarker(); err != nil {
		return nil, err
	}
	if err := durable.MkdirAll(staged.path); err != nil {
		return nil, err
	}
	return staged, removeAll(staged.path, dataDirs...)
}

// AbortRestore frees the space of a failed restore. A directory without a member stays
// marked, or a bootstrap could found an empty cluster in it.
func (d *Dir) AbortRestore() error {
	if d.isOccupied() {
		return removeAll(d.path, restoringDir)
	}
	return removeAll(filepath.Join(d.path, restoringDir), dataDirs...)
}

// FinishRestore replaces the old member by the staged one.
func (d *Dir) FinishRestore(staged *Dir) error {
	if err := staged.writeMember(); err != nil {
		return err
	}
	if err := durable.Rename(staged.path, filepath.Join(d.path, restoredDir)); err != nil {
		return err
	}
	return d.finishRestore()
}

// finishRestore can be interrupted anywhere. state/ moves first, so as long as it has not,
// all files in the data directory are the old member's.
func (d *Dir) finishRestore() error {
	from := filepath.Join(d.path, restoredDir)
	if !exists(from) {
		return nil
	}
	if exists(filepath.Join(from, "state")) {
		if err := d.KeepOrphanedKeys(); err != nil {
			return err
		}
		if err := d.moveAside(); err != nil {
			return err
		}
		if err := removeAll(d.path, agentDir, joiningDir); err != nil {
			return err
		}
	}
	for _, name := range slices.Concat(dataDirs, notes, []string{"member.json"}) {
		if !exists(filepath.Join(from, name)) {
			continue
		}
		if err := d.move(filepath.Join(restoredDir, name), name); err != nil {
			return err
		}
		if err := durable.SyncDir(from); err != nil {
			return err
		}
	}
	return removeAll(d.path, restoredDir)
}

// KeepOrphanedKeys makes the pending change of owner keep a pki/ that has lost the rest of
// its member. moveAside needs a member.json to move it, and a state/ to keep it.
func (d *Dir) KeepOrphanedKeys() error {
	if !exists(filepath.Join(d.path, "pki")) || exists(filepath.Join(d.path, movingDir)) {
		return nil
	}
	if state := filepath.Join(d.path, "state"); !exists(state) {
		if err := durable.Mkdir(state); err != nil {
			return err
		}
	}
	if d.hasMember() {
		return nil
	}
	return durable.WriteFile(filepath.Join(d.path, "member.json"), nil)
}

// ClusterKeys returns the readable cluster.key files of the member and of former ones.
func (d *Dir) ClusterKeys() (keys [][]byte) {
	dirs := []string{d.path}
	for _, name := range slices.Backward(d.KeptNames()) {
		dirs = append(dirs, d.KeptPath(name))
	}
	for _, dir := range dirs {
		if key, err := os.ReadFile(filepath.Join(dir, "pki", "cluster.key")); err == nil {
			keys = append(keys, key)
		}
	}
	return keys
}

func (d *Dir) unfinishedRestore() bool {
	_, begun := os.Stat(filepath.Join(d.path, restoringDir))
	_, ended := os.Stat(filepath.Join(d.path, "member.json"))
	return begun == nil && errors.Is(ended, os.ErrNotExist)
}

// removeAll deletes entries of a directory durably.
func removeAll(dir string, names ...string) error {
	for _, name := range names {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	return durable.SyncDir(dir)
}
