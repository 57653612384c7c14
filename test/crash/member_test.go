// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// timeout is how long a step may take. It is generous because test machines are
// loaded.
const timeout = 60 * time.Second

// newMember returns a member that has not started. Its directory is kept if the test fails.
func newMember(t testing.TB, flags ...string) *testcluster.Member {
	t.Helper()
	// t.TempDir can be too long for the path of a socket.
	dir, err := os.MkdirTemp("", "cleat")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the data directory is kept: %s", dir)
			return
		}
		_ = os.RemoveAll(dir)
	})
	return testcluster.NewIn(dir, flags...)
}

// retryCtl repeats a cleatctl command until it succeeds.
func retryCtl(t *testing.T, m *testcluster.Member, args ...string) {
	t.Helper()
	for deadline := time.Now().Add(timeout); ; {
		output, err := m.Command(t, args...).CombinedOutput()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%v: %v: %s", args, err, output)
		}
	}
}

func clusterKey(t *testing.T, m *testcluster.Member) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(m.DataDir(), "pki", "cluster.key"))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// runCleatd runs a subcommand of cleatd on the member's data directory.
func runCleatd(t *testing.T, m *testcluster.Member, args ...string) (string, error) {
	t.Helper()
	args = append(args, "--name=one", "--data-dir="+m.DataDir())
	output, err := exec.Command(testprocess.Program(t, "bin/cleatd"), args...).CombinedOutput()
	return string(output), err
}

// peakMemory returns the largest resident memory of the member's process so far, in
// bytes.
func peakMemory(t testing.TB, m *testcluster.Member) int64 {
	t.Helper()
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", m.PID()))
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(status)) {
		if fields := strings.Fields(line); len(fields) == 3 && fields[0] == "VmHWM:" {
			kib, err := strconv.ParseInt(fields[1], 10, 64)
			if err != nil {
				t.Fatal(err)
			}
			return kib << 10
		}
	}
	t.Fatal("/proc/PID/status has no VmHWM")
	return 0
}
