// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFlooder_AloneHasIdlePriority(t *testing.T) {
	policy := func(start func(*exec.Cmd) error) uint32 {
		cmd := exec.Command("true")
		if err := start(cmd); err != nil {
			t.Fatal(err)
		}
		attr, err := unix.SchedGetAttr(cmd.Process.Pid, 0) // it exists until Wait
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatal(err)
		}
		return attr.Policy
	}
	before := policy((*exec.Cmd).Start)
	for range 10 {
		if idle, later := policy(startIdle), policy((*exec.Cmd).Start); idle != unix.SCHED_IDLE || later != before {
			t.Fatalf("the flooder has policy %d, and a later process %d instead of %d", idle, later, before)
		}
	}
}
