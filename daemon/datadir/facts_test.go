// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/testprocess"
)

const (
	founderJSON = `{"format":1,"cluster_id":"1","member_id":"2","raft_log":"wal"}`
	joinedJSON  = `{"format":1,"cluster_id":"1","member_id":"2","raft_log":"wal","joined":{"address":"a:1"}}`
	agentJSON   = `{"format":1,"rules":[{"who":"root","user":"u"}]}`
	ownNote     = "1 2\n"
)

// files has the content of files by their path. That of a directory ends with a slash.
type files map[string]string

func (f files) has(name string) bool { _, found := f[name]; return found }

func (f files) writeTo(t *testing.T, dir string) {
	t.Helper()
	for name, text := range f {
		folder, file := filepath.Split(name)
		mkdir(t, filepath.Join(dir, folder))
		if file != "" {
			write(t, filepath.Join(dir, name), text)
		}
	}
}

// combine calls visit with each combination. It takes none or one of the files of each choice.
func combine(choices [][][2]string, f files, visit func(files)) {
	if len(choices) == 0 {
		visit(f)
		return
	}
	combine(choices[1:], f, visit)
	for _, file := range choices[0] {
		f[file[0]] = file[1]
		combine(choices[1:], f, visit)
		delete(f, file[0])
	}
}

func (f files) blank() bool {
	return !slices.ContainsFunc([]string{"state/", "raft/stable.db", "raft/recovering", "pki/ca.json"}, f.has) && f["member.json"] != joinedJSON
}

// wantReason is the precedence, written a second time.
func (f files) wantReason(salvage bool) lifecycle.Reason {
	superseded := f.has(SupersededNote)
	switch {
	case f.has(RemovedNote) && (f[RemovedNote] != ownNote || f.has("raft/recovering")):
		return lifecycle.RemovedRecovering
	case f.has(RemovedNote):
		return lifecycle.Removed
	case f[OutdatedNote] == ownNote && !f.blank():
		return lifecycle.Outdated
	case !f.has("raft/stable.db") && (f.has(StartedNote) || f.has("pki/ca.json") && f["member.json"] == founderJSON):
		return lifecycle.LogMissing
	case salvage:
		return lifecycle.Salvage
	case superseded:
		return lifecycle.Recovered
	case f.blank():
		return lifecycle.NoCluster
	}
	return lifecycle.Member
}

func TestReadFacts_GivesTheStateOfEveryCombinationOfNotes(t *testing.T) {
	root := testprocess.MemoryDir(t)
	for _, member := range []string{founderJSON, joinedJSON} {
		combine([][][2]string{
			{{"state/", ""}}, {{"raft/stable.db", ""}}, {{"raft/recovering", ""}}, {{"pki/ca.json", ""}},
			{{StartedNote, ownNote}}, {{SupersededNote, ownNote + "why"}},
			{{RemovedNote, ownNote}, {RemovedNote, ownNote + `{"recovering":true}`}},
			{{OutdatedNote, ownNote}, {OutdatedNote, "3 2\n"}}, // the second is from before a recovery
		}, files{"member.json": member}, func(f files) {
			path := filepath.Join(root, "data")
			defer os.RemoveAll(path)
			f.writeTo(t, path)
			d := mustOpenDir(t, path)
			defer d.Close()
			facts, err := d.ReadFacts()
			for _, facts.Salvage = range []bool{false, true} {
				if want := f.wantReason(facts.Salvage); err != nil || facts.Reason() != want || facts.Blank != f.blank() {
					t.Fatalf("%q: %v, want %v: %+v, %v", f, facts.Reason(), want, facts, err)
				}
			}
		})
	}
}

// wantLayout returns the state that Inspect finds, and the one after Open.
func (f files) wantLayout() (before, after lifecycle.Reason) {
	switch hasData := f.has("state/"); {
	case f.has("agent/"):
		before = lifecycle.LoggedOut
	case f.has("agent/agent.json"):
		before = lifecycle.LoggedIn
	case f.has("joining/member.json") && f.has("joining/pki/"):
		before = lifecycle.Member
	case !f.has("member.json") && f.has(restoringDir):
		before = lifecycle.Restoring
	case !f.has("member.json") && hasData:
		before = lifecycle.Orphaned
	case hasData:
		before = lifecycle.Member
	default:
		before = lifecycle.NoCluster
	}
	if f.has("joining/member.json") && f.has("joining/pki/") {
		return before, lifecycle.Member
	}
	return before, before
}

func TestInspect_AgreesWithOpenOnEveryLayout(t *testing.T) {
	root := testprocess.MemoryDir(t)
	combine([][][2]string{
		{{"member.json", founderJSON}}, {{"state/", ""}}, {{restoringDir, ""}},
		{{"agent/", ""}, {"agent/agent.json", agentJSON}}, {{"joining/member.json", joinedJSON}}, {{"joining/pki/", ""}},
	}, files{}, func(f files) {
		path := filepath.Join(root, "data")
		defer os.RemoveAll(path)
		f.writeTo(t, path)
		before, after := f.wantLayout()
		refuses := before.State() == lifecycle.Refused
		facts, err := Inspect(path, "wal")
		if facts.Reason() != before || errors.Is(err, settings.ErrConfig) != refuses {
			t.Fatalf("%q: Inspect finds %v, want %v: %v", f, facts.Reason(), before, err)
		}
		d, refusal := Open(path, "wal")
		if refuses {
			if refusal == nil || refusal.Error() != err.Error() {
				t.Fatalf("%q: Open: %v, want %v", f, refusal, err)
			}
			return
		}
		if refusal != nil {
			t.Fatalf("%q: %v", f, refusal)
		}
		defer d.Close()
		facts, err = d.ReadFacts()
		if err != nil || facts.Reason() != after {
			t.Fatalf("%q: Open finds %v, want %v: %v", f, facts.Reason(), after, err)
		}
	})
}

func TestReadFacts_ReadsNoNoteAfterTheDecidingOne(t *testing.T) {
	for note, want := range map[string]lifecycle.Reason{RemovedNote: lifecycle.Removed, OutdatedNote: lifecycle.Outdated} {
		path := testprocess.MemoryDir(t)
		f := files{"member.json": founderJSON, "state/": "", note: ownNote}
		for _, later := range []string{OutdatedNote, SupersededNote, StartedNote} {
			if later != note {
				f[later+"/"] = "" // a directory is unreadable even for root
			}
		}
		f.writeTo(t, path)
		d := mustOpenDir(t, path)
		if facts, err := d.ReadFacts(); err != nil || facts.Reason() != want {
			t.Errorf("%q: %v, want %v: %v", f, facts.Reason(), want, err)
		}
		d.Close()
	}
}
