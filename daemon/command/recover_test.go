// SPDX-License-Identifier: Apache-2.0

package command

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/raft"
)

func TestPrintRecovered_NamesPossibleLoss(t *testing.T) {
	const want = `Member 0000000000000abc is now the only member of the new cluster 0000000000000def, at revision 7. Start it.
Its log ended at term 3, index 9.
It applied the last 2 entries of its log, which may not have been committed.
Writes that it had not received are lost. These members are no longer part of the cluster;
invite them again (cleatctl invite), and add --discard to the printed command:
  0000000000000001  one
  0000000000000002  two
`
	output := new(strings.Builder)
	printRecovered(output, offline{}, restore.RecoverResult{
		Cluster: 0xdef, Member: 0xabc, Revision: 7, Format: state.Format, Unconfirmed: 2, Log: raft.LogEnd{Term: 3, Index: 9},
		Removed: []state.Member{{ID: 1, Name: "one"}, {ID: 2, Name: "two"}},
	})
	if output.String() != want {
		t.Errorf("%s\nwant\n%s", output, want)
	}
	output.Reset()
	printRecovered(output, offline{}, restore.RecoverResult{Cluster: 0xdef, Member: 0xabc, Revision: 7, Format: state.Format})
	if strings.Count(output.String(), "\n") != 1 {
		t.Errorf("for a single member: %s", output)
	}
}

func TestPrintRecovered_SaysThatTheFormatRises(t *testing.T) {
	output := new(strings.Builder)
	printRecovered(output, offline{}, restore.RecoverResult{Format: state.Format - 1})
	if !strings.Contains(output.String(), "a downgrade is no longer possible") {
		t.Error(output)
	}
}
