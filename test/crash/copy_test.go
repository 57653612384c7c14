// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// TestCopiedMember_EndsWhileWritesGoOn starts a copy of a running member's data
// directory, as after cloning a disk. The copy must end and say what to do, and
// the others must report it.
func TestCopiedMember_EndsWhileWritesGoOn(t *testing.T) {
	c := startSteady(t, [3]string{})
	original := c.members[2]
	twin := newMember(t, testcluster.Joinable("--name=m3", keepLeader())...)
	if output, err := exec.Command("cp", "-a", original.DataDir(), twin.Dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	stop := keepWriting(t, c.clients[0])
	for range 2 { // it refuses to start again
		twin.Launch(t)
		code := twin.AwaitExit(t)
		lines := strings.Split(strings.TrimSpace(twin.Log()), "\n")
		last := lines[len(lines)-1]
		if code != 2 || !strings.HasPrefix(last, "cleatd: ") ||
			!strings.Contains(last, twin.DataDir()) || !strings.Contains(last, "is a copy: run cleatd join") {
			t.Errorf("the copy exited with code %d and the line %q", code, last)
		}
	}
	c.awaitHealthy()
	if written := stop(); written == 0 {
		t.Error("nothing was written meanwhile")
	}
	for _, m := range c.members {
		testprocess.Eventually(t, "status reports the copy and no fault", func() error {
			report, err := m.Command(t, "status").Output()
			if err == nil && !strings.Contains(string(report), "warning  m3 (") {
				err = errors.New("the copy is missing")
			}
			if err != nil {
				return fmt.Errorf("%w:\n%s", err, report)
			}
			return nil
		})
	}
}
