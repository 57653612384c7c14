// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestFound_ChoosesNewIDsAndKeepsFormerData(t *testing.T) {
	for name, c := range map[string]struct {
		files files
		kept  int
	}{
		"an empty directory":      {files{}, 0},
		"an interrupted founding": {files{"member.json": founderJSON, SecondSiteNote: ownNote}, 0},
		"a logged-out agent":      {files{"agent/": ""}, 0},
		"an interrupted join":     {files{"joining/pki.joining/member.pem": "key"}, 0},
		"a member marked wiped":   {files{"member.json": founderJSON, "state/": "", "raft/stable.db": "", WipedNote: ownNote + "why"}, 1},
	} {
		path := testprocess.MemoryDir(t)
		c.files.writeTo(t, path)
		d := mustOpenDir(t, path)
		if facts, err := d.ReadFacts(); err != nil || facts.State() != lifecycle.Waiting {
			t.Errorf("%s is %v, %v", name, facts.Reason(), err)
		}
		if err := d.Found(Founding{RaftLog: "wal"}); err != nil {
			t.Fatal(err)
		}
		d.Close()
		d = mustOpenDir(t, path)
		facts, err := d.ReadFacts()
		if err != nil || facts.State() != lifecycle.Active || d.ClusterID() == 1 || len(d.KeptNames()) != c.kept {
			t.Errorf("%s becomes %v of cluster %x and keeps %v: %v", name, facts.Reason(), d.ClusterID(), d.KeptNames(), err)
		}
		for _, left := range []string{agentDir, joiningDir, SecondSiteNote, WipedNote} {
			if exists(filepath.Join(path, left)) {
				t.Errorf("%s: %s is left", name, left)
			}
		}
		d.Close()
	}
}
