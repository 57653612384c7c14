// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cleatd/cleat/agent"
	"github.com/cleatd/cleat/daemon/internal/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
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

// wantState is the precedence, written without the table.
func (f files) wantState(salvage bool) lifecycle.State {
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
	case salvage && superseded:
		return lifecycle.SupersededSalvaging
	case salvage:
		return lifecycle.Salvaging
	case superseded:
		return lifecycle.Superseded
	case f.blank():
		return lifecycle.New
	}
	return lifecycle.Active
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
				if want := f.wantState(facts.Salvage); err != nil || facts.State() != want || facts.Blank != f.blank() {
					t.Fatalf("%q: %v, want %v: %+v, %v", f, facts.State(), want, facts, err)
				}
			}
		})
	}
}

// wantLayout returns the state that Inspect finds, and the one after Open.
func (f files) wantLayout() (before, after lifecycle.State) {
	switch hasData := f.has("state/"); {
	case f.has("agent/"):
		before = lifecycle.LoggedOut
	case f.has("agent/agent.json"):
		before = lifecycle.Agent
	case f.has("joining/member.json") && f.has("joining/pki/"):
		before = lifecycle.Joining
	case !f.has("member.json") && f.has(restoringFile):
		before = lifecycle.Restoring
	case !f.has("member.json") && hasData:
		before = lifecycle.Orphaned
	case hasData:
		before = lifecycle.Active
	default:
		before = lifecycle.New
	}
	if f.has("joining/member.json") && f.has("joining/pki/") {
		return before, lifecycle.Active
	}
	return before, before
}

func TestInspect_AgreesWithOpenOnEveryLayout(t *testing.T) {
	root := testprocess.MemoryDir(t)
	combine([][][2]string{
		{{"member.json", founderJSON}}, {{"state/", ""}}, {{restoringFile, ""}},
		{{"agent/", ""}, {"agent/agent.json", agentJSON}}, {{"joining/member.json", joinedJSON}}, {{"joining/pki/", ""}},
	}, files{}, func(f files) {
		path := filepath.Join(root, "data")
		defer os.RemoveAll(path)
		f.writeTo(t, path)
		before, after := f.wantLayout()
		facts, err := Inspect(path, "wal")
		if facts.State() != before || errors.Is(err, settings.ErrConfig) != before.Refuses() {
			t.Fatalf("%q: Inspect finds %v, want %v: %v", f, facts.State(), before, err)
		}
		d, refusal := Open(path, "wal")
		if before.Refuses() {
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
		if err != nil || facts.State() != after {
			t.Fatalf("%q: Open finds %v, want %v: %v", f, facts.State(), after, err)
		}
	})
}

// samples has a directory in each state that a transition leaves.
func samples() map[lifecycle.State]files {
	member := func(more files) files {
		more["member.json"], more["state/"], more["raft/stable.db"], more[StartedNote] = founderJSON, "", "", ownNote
		return more
	}
	const why = ownNote + "why"
	return map[lifecycle.State]files{
		lifecycle.New:                 {},
		lifecycle.Active:              member(files{}),
		lifecycle.Agent:               {"agent/agent.json": agentJSON},
		lifecycle.LoggedOut:           {"agent/": ""},
		lifecycle.Joining:             member(files{"joining/member.json": joinedJSON, "joining/pki/": "", RemovedNote: ownNote}),
		lifecycle.Restoring:           {restoringFile: "", "state/": ""},
		lifecycle.Removed:             member(files{RemovedNote: ownNote}),
		lifecycle.RemovedRecovering:   member(files{RemovedNote: ownNote + `{"recovering":true}`, "raft/recovering": ""}),
		lifecycle.Repairing:           member(files{RemovedNote: ownNote, RepairNote: ownNote + `{"token":"t"}`}),
		lifecycle.Outdated:            member(files{OutdatedNote: why}),
		lifecycle.Corrupt:             member(files{"state/CORRUPT": ""}),
		lifecycle.Recovering:          member(files{"raft/recovering": "", SupersededNote: why}),
		lifecycle.Salvaging:           member(files{"state/SALVAGE": ""}),
		lifecycle.LogMissing:          {"member.json": founderJSON, "state/": "", StartedNote: ownNote},
		lifecycle.Yielded:             member(files{SupersededNote: why + "\ncause: restore"}),
		lifecycle.Superseded:          member(files{SupersededNote: why}),
		lifecycle.Wiped:               member(files{WipedNote: why}),
		lifecycle.SupersededAlone:     member(files{SupersededNote: why}),
		lifecycle.SupersededSalvaging: member(files{SupersededNote: why, "state/SALVAGE": ""}),
	}
}

// stateOf changes nothing. It stands in for kv and raft, whose part in the state package
// daemon tests.
func stateOf(t *testing.T, path string) lifecycle.State {
	t.Helper()
	if facts, _ := Inspect(path, "wal"); facts.State() != lifecycle.Active {
		return facts.State()
	}
	d := &Dir{path: path}
	unreadable := d.readMember()
	facts, err := d.ReadFacts()
	if err := errors.Join(unreadable, err); err != nil {
		t.Fatal(err)
	}
	facts.Salvage = exists(filepath.Join(path, "state/SALVAGE"))
	switch s := facts.State(); {
	case s.Refuses(), s.Salvages(), s == lifecycle.Repairing:
	case exists(filepath.Join(path, "state/CORRUPT")):
		return lifecycle.Corrupt
	case exists(filepath.Join(path, "raft/recovering")):
		return lifecycle.Recovering
	}
	return facts.State()
}

// cause makes the change of a transition, with the methods that cleatd uses for it.
func cause(t *testing.T, path string, from, to lifecycle.State) error {
	if from == lifecycle.Restoring || to == lifecycle.Restoring {
		return restore(t, path, to != lifecycle.Restoring)
	}
	d := mustOpenDir(t, path)
	defer d.Close()
	switch to {
	case lifecycle.Joining:
		pkiDir, err := d.BeginJoin()
		if err := errors.Join(err, d.WriteJoinedMember(5, 6, "wal", "", JoinRecord{}), os.Mkdir(pkiDir, 0o700)); err != nil || !from.IsAgent() {
			return err
		}
		return d.RemoveAgent() // Inspect shows the agent until the restart removes it
	case lifecycle.Agent:
		files{"agent/agent.json": agentJSON}.writeTo(t, path)
		return d.Reopen("wal")
	case lifecycle.LoggedOut:
		return agent.LogOut(d.AgentPath())
	case lifecycle.New:
		return errors.Join(d.RemoveAgent(), d.Reopen("wal"))
	case lifecycle.Removed:
		return d.NoteRemoval(Removal{})
	case lifecycle.Repairing:
		return errors.Join(d.NoteRepair(Repair{Token: "t"}), d.NoteRemoval(Removal{}))
	case lifecycle.Outdated:
		return d.WriteNote(OutdatedNote, "why")
	case lifecycle.Superseded:
		return d.NoteSupersession(Supersession{Cause: ByRecovery, Message: "why"})
	case lifecycle.Wiped:
		return d.WriteNote(WipedNote, "why")
	case lifecycle.Yielded:
		return d.NoteSupersession(Supersession{Cause: ByRestore, Message: "why"})
	case lifecycle.Corrupt:
		files{"state/CORRUPT": ""}.writeTo(t, path)
	case lifecycle.Salvaging:
		return os.Rename(filepath.Join(path, "state/CORRUPT"), filepath.Join(path, "state/SALVAGE"))
	case lifecycle.Recovering:
		files{"raft/recovering": ""}.writeTo(t, path)
	case lifecycle.RemovedRecovering:
		return d.SuspendRemoval()
	case lifecycle.Active:
		if from == lifecycle.New {
			files{"state/": "", "raft/stable.db": ""}.writeTo(t, path)
			return d.NoteStart()
		}
		if from == lifecycle.Superseded {
			return os.Remove(filepath.Join(path, SupersededNote))
		}
		if from != lifecycle.Joining { // which Open has finished
			return errors.Join(os.RemoveAll(filepath.Join(path, "raft/recovering")), d.SetCluster(9))
		}
	}
	return nil
}

func TestTransitions_LeadWhereTheTableSays(t *testing.T) {
	for _, transition := range lifecycle.Transitions {
		for _, from := range transition.From {
			t.Run(from.String()+" to "+transition.To.String(), func(t *testing.T) {
				path := testprocess.MemoryDir(t)
				samples()[from].writeTo(t, path)
				if got := stateOf(t, path); got != from && from != lifecycle.SupersededAlone { // only raft knows the voters
					t.Fatalf("the sample is %v", got)
				}
				if err := cause(t, path, from, transition.To); err != nil {
					t.Fatal(err)
				}
				if got := stateOf(t, path); got != transition.To {
					t.Errorf("the directory is %v", got)
				}
			})
		}
	}
}

func TestReadFacts_ReadsNoNoteAfterTheDecidingOne(t *testing.T) {
	for note, want := range map[string]lifecycle.State{RemovedNote: lifecycle.Removed, OutdatedNote: lifecycle.Outdated} {
		path := testprocess.MemoryDir(t)
		f := files{"member.json": founderJSON, "state/": "", note: ownNote}
		for _, later := range []string{OutdatedNote, SupersededNote, StartedNote} {
			if later != note {
				f[later+"/"] = "" // a directory is unreadable even for root
			}
		}
		f.writeTo(t, path)
		d := mustOpenDir(t, path)
		if facts, err := d.ReadFacts(); err != nil || facts.State() != want {
			t.Errorf("%q: %v, want %v: %v", f, facts.State(), want, err)
		}
		d.Close()
	}
}
