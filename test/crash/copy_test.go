// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

// TestCopiedMember_EndsWhileWritesGoOn starts a copy of a running member's data
// directory, as after cloning a disk. The copy must end and say what to do, and
// the others must report it.
func TestCopiedMember_EndsWhileWritesGoOn(t *testing.T) {
	c := startCluster(t)
	original := c.members[2]
	twin := newMember(t, "--name=m3", "--advertise=127.0.0.1", "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0")
	if output, err := exec.Command("cp", "-a", filepath.Join(original.dir, "data"), twin.dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	stop := keepWriting(t, c.clients[0])
	for range 2 { // it refuses to start again
		p := twin.launch(t)
		select {
		case <-p.exited:
		case <-time.After(timeout):
			t.Fatalf("the copy still runs; its log:\n%s", p.output())
		}
		lines := strings.Split(strings.TrimSpace(p.output()), "\n")
		last := lines[len(lines)-1]
		if code := p.cmd.ProcessState.ExitCode(); code != 2 || !strings.HasPrefix(last, "cleatd: ") ||
			!strings.Contains(last, filepath.Join(twin.dir, "data")) || !strings.Contains(last, "is a copy: run cleatd join") {
			t.Errorf("the copy exited with code %d and the line %q", code, last)
		}
	}
	c.awaitHealthy()
	if written := stop(); written == 0 {
		t.Error("nothing was written meanwhile")
	}
	for _, m := range c.members {
		testprocess.Eventually(t, "status reports the copy and no fault", func() error {
			report, err := m.ctlCommand("status").Output()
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
