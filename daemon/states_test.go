// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/lifecycle"
)

const noLog = "no log"

// startMarkers are what a start looks at, in the order of their precedence.
var startMarkers = []string{datadir.RemovedNote, datadir.OutdatedNote, noLog, "state/SALVAGE", "state/CORRUPT", "raft/recovering", datadir.SupersededNote}

// wantStart returns the state that markers give, and a part of its error or status line.
func wantStart(markers []string, alone bool) (lifecycle.State, string) {
	has := func(name string) bool { return slices.Contains(markers, name) }
	salvage, superseded := has("state/SALVAGE"), has(datadir.SupersededNote)
	switch {
	case has(datadir.RemovedNote) && has("raft/recovering"):
		return lifecycle.Refused, "unfinished recovery of a member that was removed"
	case has(datadir.RemovedNote):
		return lifecycle.Refused, "was removed from cluster"
	case has(datadir.OutdatedNote):
		return lifecycle.Refused, "the text of outdated"
	case has(noLog):
		return lifecycle.Refused, "is missing, but the member has had one"
	case has("state/CORRUPT") && !salvage:
		return lifecycle.Refused, "records corruption"
	case has("raft/recovering") && !salvage:
		return lifecycle.Refused, "finish the recovery"
	case superseded && alone:
		return lifecycle.Refused, "the text of superseded. This member is the only voter"
	case superseded && salvage:
		return lifecycle.Salvaging, "superseded by a recovery"
	case salvage:
		return lifecycle.Salvaging, "salvaging, only serializable reads"
	case superseded:
		return lifecycle.Superseded, "superseded by a recovery"
	case alone:
		return lifecycle.Active, "leader of cluster"
	}
	return lifecycle.Active, "no leader"
}

func mark(t *testing.T, o Options, markers []string) {
	t.Helper()
	d, err := datadir.Open(o.Config.DataDir, o.Config.RaftLog)
	must(t, err)
	for _, name := range markers {
		switch log := filepath.Join(d.Path(), "raft"); {
		case name == noLog:
			must(t, os.RemoveAll(log), os.Mkdir(log, 0o700))
		case strings.Contains(name, "/"):
			write(t, filepath.Join(d.Path(), name), "\n")
		default:
			must(t, d.WriteNote(name, "the text of "+name))
		}
	}
	must(t, d.Close())
}

func checkStart(t *testing.T, o Options, want lifecycle.State, says string) {
	t.Helper()
	d, err := Open(testContext(t), o)
	if (want == lifecycle.Refused) != errors.Is(err, ErrConfig) || err != nil && !strings.Contains(err.Error(), says) {
		t.Errorf("the start returned %v, want %v with %q", err, want, says)
	}
	if err != nil {
		return
	}
	m := d.role.(*member)
	if line := m.statusText(); !strings.HasPrefix(line, says) || (m.consensus.peers != nil) != want.Replicates() {
		t.Errorf("the member says %q and has the transport %p, want %v", line, m.consensus.peers, want)
	}
	must(t, d.Close())
}

func TestOpen_FindsTheStateOfEveryCombinationOfMarkers(t *testing.T) {
	for _, alone := range []bool{true, false} {
		original := advertisedOptions(t, "one")
		original.Config.RaftLog = "boltdb" // its file is small
		one := startMember(t, original)
		if !alone {
			two := startMember(t, advertisedOptions(t, "two"))
			two.join(one.invite(&admin.InviteRequest{}))
			two.awaitVoter()
			must(t, two.shutdown())
		}
		must(t, one.shutdown())
		for set := range 1 << len(startMarkers) {
			var markers []string
			for bit, name := range startMarkers {
				if set>>bit&1 == 1 {
					markers = append(markers, name)
				}
			}
			t.Run(fmt.Sprint("alone=", alone, markers), func(t *testing.T) {
				o := copyOptions(t, original)
				o.Config.ListenPeer = "127.0.0.1:0"
				o.Config.RepairsPerDay = 0
				mark(t, o, markers)
				want, says := wantStart(markers, alone)
				checkStart(t, o, want, says)
			})
		}
	}
}
