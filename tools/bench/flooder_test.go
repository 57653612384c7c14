// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os/exec"
	"strings"
	"testing"
)

func TestFlooder_HasIdlePriority(t *testing.T) {
	var out strings.Builder
	cmd := exec.Command("sh", "-c", "LC_ALL=C chrt --pid $$")
	cmd.Stdout = &out
	if err := startIdle(cmd); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil || !strings.Contains(out.String(), "SCHED_IDLE") {
		t.Errorf("chrt reports %q, %v", out.String(), err)
	}
}
