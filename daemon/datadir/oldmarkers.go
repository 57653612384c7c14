// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/raft"
)

// This file reads the marker files that older versions have left, so that the other files know
// only the current forms. It writes no converted file: a directory must open on a full disk, and
// version 0.1.0 must find its own files after a downgrade.

// oldNotes were written by version 0.1.0 about a new cluster. Only that version reads them.
var oldNotes = []string{"founding", "awaited"}

// oldSupersession reads a SupersededNote that has only a message.
func oldSupersession(message string) Supersession {
	if strings.HasPrefix(message, "a backup of the same cluster was also restored at ") {
		return Supersession{Cause: ByRestore, Message: message}
	}
	return Supersession{Cause: ByRecovery, Message: message}
}

// hasOldRecovery reports whether a recovery was interrupted. Older versions did not record that in
// RemovedNote, and left only raft's marker file.
func (d *Dir) hasOldRecovery() bool { return raft.IsRecovering(filepath.Join(d.path, "raft")) }

// hasOldStart reports whether a founder has had a log. Older versions wrote no StartedNote, but
// a founder gets its certificates after its log.
func (d *Dir) hasOldStart() bool {
	_, err := os.Stat(filepath.Join(d.path, "pki", "ca.json"))
	return err == nil && d.member.Joined == nil
}

// Older versions built a restored member in place, and meanwhile marked the directory with an
// empty file named like restoringDir.
func (d *Dir) hasOldRestore() bool {
	info, err := os.Lstat(filepath.Join(d.path, restoringDir))
	return err == nil && !info.IsDir()
}

// discardOldRestore deletes the incomplete member of an interrupted restore. The marker file stays,
// so that the directory does not pass for a blank one.
func (d *Dir) discardOldRestore() error {
	if !d.hasOldRestore() || d.hasMember() { // with member.json, the data is that of a complete member
		return nil
	}
	return removeAll(d.path, dataDirs...)
}

// removeOldRestoreMarker makes room for restoringDir.
func (d *Dir) removeOldRestoreMarker() error {
	if !d.hasOldRestore() {
		return nil
	}
	return durable.Remove(filepath.Join(d.path, restoringDir))
}
