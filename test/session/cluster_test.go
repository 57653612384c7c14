// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// make run-cluster and make faults start with this script.
func TestRunCluster_FormsAClusterOfThree(t *testing.T) {
	program(t, cleatd) // fails if it is not built
	script := exec.CommandContext(t.Context(), "sh", "packaging/dev/run-cluster.sh")
	script.Dir, script.Env = "../..", append(os.Environ(), "CHECK=1")
	out, err := script.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "\nfoo\nbar\n") {
		t.Errorf("%v\n%s", err, out)
	}
}
