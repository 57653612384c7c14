// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/restore"
)

func TestRestore_RepeatsNoRevisionOfAnEarlierRestore(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	m.mustPut("k", "v")
	file := m.backup()
	restore := func(o Options, bump int64) restore.Result {
		t.Helper()
		done, err := Restore(o, restore.Options{File: file, BumpRevision: bump, Confirm: func(string) bool { return true }})
		must(t, err)
		return done
	}
	o := testOptions(t, shortDir(t))
	if done := restore(o, 1000); done.Revision != done.SourceRevision+1000 {
		t.Errorf("with an amount of 1000: %+v", done)
	}
	first := restore(o, 0)
	if elsewhere := restore(testOptions(t, shortDir(t)), 0); elsewhere.Revision <= first.Revision {
		t.Errorf("another machine starts at %d, after %d", elsewhere.Revision, first.Revision)
	}
	again := restore(o, 1000)
	if again.Revision <= first.Revision || !strings.Contains(fmt.Sprint(again.Warnings), "raised further") {
		t.Errorf("with an amount that is too small: %+v, after revision %d", again, first.Revision)
	}
}
