// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"testing"

	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// Versions that stored no cause wrote these messages. Do not reword them.
const (
	oldYieldMessage = "a backup of the same cluster was also restored at two:2380, " +
		"which serves as cluster 0000000000000009, " +
		"so this member accepts no writes and no clients from the network. " +
		"To join that cluster, run cleatctl invite there, and its command here with --discard. " +
		"If this machine has the better backup, stop cleatd there and here, and restore it again here"
	oldRecoveryMessage = "member two at two:2380 was recovered as cluster 0000000000000009, " +
		"so this cluster accepts no more writes; it may have writes that the new one lacks, and keeps them. " +
		"To join the new cluster, run cleatctl invite there, and its command here with --discard. " +
		"To go on with this cluster instead, stop cleatd at two:2380 and on the member with the newest log, " +
		"run cleatd recover --force-new-cluster on that one, and let the others join it"
)

func TestSupersession_GivesTheStateAndTheMessage(t *testing.T) {
	for _, c := range []struct {
		name    string
		message string
		rest    string // of the file
		want    lifecycle.Reason
	}{
		{"an older version has yielded", oldYieldMessage, "\n", lifecycle.Yielded},
		{"an older version has found a recovery", oldRecoveryMessage, "\n", lifecycle.Recovered},
		{"a yield may have any wording", "reworded", "\ncause: restore\n", lifecycle.Yielded},
		{"the cause overrides the old phrase", oldYieldMessage, "\ncause: recovery\n", lifecycle.Recovered},
		{"an unknown cause counts as a recovery", oldYieldMessage, "\ncause: other\n", lifecycle.Recovered},
		{"only the last cause counts", "member a\ncause: restore", "\ncause: recovery\n", lifecycle.Recovered},
	} {
		t.Run(c.name, func(t *testing.T) {
			path := testprocess.MemoryDir(t)
			files{
				"member.json":    founderJSON,
				"state/":         "",
				"raft/stable.db": "",
				SupersededNote:   ownNote + c.message + c.rest,
			}.writeTo(t, path)
			d := mustOpenDir(t, path)
			defer d.Close()

			facts, err := d.ReadFacts()
			if err != nil || facts.Reason() != c.want || facts.Superseded != c.message {
				t.Errorf("it is %v with %q, want %v: %v", facts.Reason(), facts.Superseded, c.want, err)
			}
			if text, _, err := d.ReadNote(SupersededNote); text != c.message {
				t.Errorf("the text of the note is %q, want only the message: %v", text, err)
			}
		})
	}
}
