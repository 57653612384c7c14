// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"os"
	"path/filepath"
	"testing"
)

// restore stages a member whose files contain "new", and with finish commits it.
func restore(t *testing.T, path string, finish bool) error {
	d, _, err := OpenToReplace(path)
	if err != nil {
		return err
	}
	defer d.Close()
	staged, err := d.BeginRestore("wal")
	if err != nil {
		return err
	}
	(files{"state/file": "new", "raft/stable.db": "new", "pki/cluster.key": "new"}).writeTo(t, staged.Path())
	if !finish {
		return nil
	}
	return d.FinishRestore(staged)
}

func oldMember() files {
	return files{"member.json": founderJSON, "state/file": "old", "raft/stable.db": "old", "pki/cluster.key": "old", StartedNote: ownNote}
}

// contents returns the files of oldMember in one string.
func contents(path string) (all string) {
	for _, name := range []string{"state/file", "raft/stable.db", "pki/cluster.key"} {
		text, _ := os.ReadFile(filepath.Join(path, name)) // a missing file is empty
		all += string(text)
	}
	return all
}

func TestRestore_KeepsWhatItReplaces(t *testing.T) {
	for name, c := range map[string]struct {
		files files
		kept  string
	}{
		"a member":                    {oldMember(), "oldoldold"},
		"a corrupt member.json":       {files{"member.json": "{", "state/file": "old", "pki/cluster.key": "old"}, "oldold"},
		"no member.json":              {files{"state/file": "old", "pki/cluster.key": "old"}, "oldold"},
		"only the keys":               {files{"pki/cluster.key": "old"}, "old"},
		"an agent":                    {files{"agent/agent.json": agentJSON}, ""},
		"a join that is not finished": {files{"joining/member.json": joinedJSON, "joining/pki/cluster.key": "old"}, "old"},
	} {
		path := t.TempDir()
		c.files.writeTo(t, path)
		before, occupied, err := OpenToReplace(path)
		must(t, err)
		must(t, before.Close(), restore(t, path, true))
		d, kept := mustOpenDir(t, path), ""
		for _, name := range d.KeptNames() {
			kept += contents(d.KeptPath(name))
		}
		if !occupied || d.IsAgent() || contents(path) != "newnewnew" || kept != c.kept {
			t.Errorf("%s: occupied is %v, the member has %q, kept/ has %q", name, occupied, contents(path), kept)
		}
		must(t, d.Close())
	}
}
