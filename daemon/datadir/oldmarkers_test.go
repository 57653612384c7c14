// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/daemon/lifecycle"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestOldMarkers_DecideTheState(t *testing.T) {
	for want, old := range map[lifecycle.Reason]files{
		lifecycle.Yielded:           {"raft/stable.db": "", SupersededNote: ownNote + oldYieldMessage + "\n"},
		lifecycle.RemovedRecovering: {"raft/recovering": "", RemovedNote: ownNote},
		lifecycle.LogMissing:        {"pki/ca.json": ""},
	} {
		path := testprocess.MemoryDir(t)
		files{"member.json": founderJSON, "state/": ""}.writeTo(t, path)
		old.writeTo(t, path)
		d := mustOpenDir(t, path)
		if facts, err := d.ReadFacts(); err != nil || facts.Reason() != want {
			t.Errorf("the reason is %v, want %v: %v", facts.Reason(), want, err)
		}
		must(t, d.Close())
	}
}

func TestOldMarkers_InterruptedRestoreIsRefusedUntilItIsRepeated(t *testing.T) {
	path := testprocess.MemoryDir(t)
	files{restoringDir: "", "state/file": "a", "raft/stable.db": "b"}.writeTo(t, path)
	if _, err := Open(path, "wal"); !errors.Is(err, settings.ErrConfig) {
		t.Fatalf("got %v, want a refusal", err)
	}
	must(t, restore(t, path, true))
	if contents(path) != "newnewnew" {
		t.Errorf("the restored member has %q", contents(path))
	}
}

func TestOldMarkers_RestoreMarkerLeavesACompleteMemberAlone(t *testing.T) {
	path := testprocess.MemoryDir(t)
	oldMember().writeTo(t, path)
	files{restoringDir: ""}.writeTo(t, path)
	must(t, mustOpenDir(t, path).Close())
	if marked := exists(filepath.Join(path, restoringDir)); marked || contents(path) != "oldoldold" {
		t.Errorf("the member has %q; marked: %v", contents(path), marked)
	}
}
