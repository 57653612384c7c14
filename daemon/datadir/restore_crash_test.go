// SPDX-License-Identifier: Apache-2.0

//go:build integration

package datadir

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// strace kills the restore before each of its syncs, which follow every change.
func TestRestore_CrashLeavesTheOldMemberOrTheNewOne(t *testing.T) {
	const variable = "CLEAT_TEST_RESTORED_DIR"
	if path := os.Getenv(variable); path != "" {
		runtime.LockOSThread() // strace counts by thread
		must(t, restore(t, path, true))
		return
	}
	seen := map[string]int{}
	for sync, killed := 1, true; killed; sync++ {
		path := testprocess.MemoryDir(t)
		oldMember().writeTo(t, path)
		cmd := exec.CommandContext(t.Context(), "strace", "-f", "-e", "trace=fsync", "-e", fmt.Sprintf("inject=fsync:signal=KILL:when=%d", sync),
			os.Args[0], "-test.run", "^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), variable+"="+path)
		trace, err := cmd.CombinedOutput()
		killed = strings.Contains(string(trace), "killed by SIGKILL")
		if err != nil && !killed {
			t.Fatalf("%v: %s", err, trace)
		}
		must(t, CheckForeignFiles(&settings.Config{DataDir: path}))
		d := mustOpenDir(t, path)
		kept, has := d.KeptNames(), contents(path)
		isOld := has == "oldoldold" && d.MemberID() == 2 && len(kept) == 0
		isNew := has == "newnewnew" && d.MemberID() != 2 && len(kept) == 1 && contents(d.KeptPath(kept[0])) == "oldoldold"
		if !isOld && !isNew || d.Created() || exists(path+"/"+restoringDir) || exists(path+"/"+restoredDir) {
			t.Errorf("killed at sync %d: member %x has %q, and keeps %v", sync, d.MemberID(), has, kept)
		}
		seen[has]++
		must(t, d.Close())
	}
	if seen["oldoldold"] < 2 || seen["newnewnew"] < 10 {
		t.Errorf("too few crashes: %v", seen)
	}
}
