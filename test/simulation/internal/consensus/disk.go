// SPDX-License-Identifier: Apache-2.0

package consensus

import (
	"bytes"
	"iter"
	"os"
	"strings"

	hraft "github.com/hashicorp/raft"
)

// Files lists paths with their content.
type Files = iter.Seq2[string, []byte]

// Disk shows the files in a member's raft directory.
type Disk struct {
	Synced  Files                   // what a power loss leaves for certain, the newest segment first
	Written func(path string) Files // what the member reads in the files that match a pattern
}

const voteFile = "stable.db"

var logFiles = []string{"wal/*.wal", "log.db"}

// checkSynced looks for the checksum of an entry, which follows its data in both kinds of
// log. One that is not in the written bytes either was deleted, or hit by bit rot.
func (m *Member) checkSynced(l *hraft.Log) {
	if len(l.Extensions) == 0 {
		return
	}
	for path, data := range m.Disk.Synced {
		if (strings.HasSuffix(path, ".wal") || path == "log.db") && m.find(data, l.Extensions) {
			return
		}
	}
	for _, pattern := range logFiles {
		for path, data := range m.Disk.Written(pattern) {
			if bytes.Contains(data, l.Extensions) {
				m.failf(ruleSynced, "relies on %s, which is not synced in %s", positionOf(l), path)
			}
		}
	}
}

// checkEmptyLog requires the durable note without which a start takes an empty log for a
// lost one. A crash may follow at any time.
func (m *Member) checkEmptyLog() {
	for path := range m.Disk.Synced {
		if path == "installed" || path == "installing" {
			return
		}
	}
	if m.opened && m.past.durable > 0 {
		m.failf(ruleKeeps, "has emptied its log without a note, and could not start after a crash")
	}
}

// find begins where it has found the previous entry.
func (m *Member) find(data, checksum []byte) bool {
	from := min(m.hint, len(data))
	at := bytes.Index(data[from:], checksum)
	if at < 0 {
		from, at = 0, bytes.Index(data, checksum)
	}
	if at >= 0 {
		m.hint = from + at
	}
	return at >= 0
}

// checkVoteSynced requires that the last commit to the vote's file is synced. Bolt writes a
// meta page after it has synced the others, and a failed commit leaves only unused ones
// unsynced. The member makes the file's name durable only after it has opened it.
func (m *Member) checkVoteSynced() {
	for path, synced := range m.Disk.Synced {
		if path != voteFile {
			continue
		}
		for _, written := range m.Disk.Written(voteFile) {
			if !bytes.HasPrefix(synced, written[:min(len(written), 2*os.Getpagesize())]) {
				m.failf(ruleSynced, "relies on a write to %s that is not synced", voteFile)
			}
		}
	}
}
