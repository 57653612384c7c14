// SPDX-License-Identifier: Apache-2.0

package testprocess

import (
	"os/exec"
	"syscall"
	"testing"
)

func TestProcess_CollectsOutputAndExitCode(t *testing.T) {
	p := Start(t, exec.Command("sh", "-c", "trap 'echo stopped; exit 7' TERM; echo port=1; echo port=2 >&2; while :; do sleep 0.01; done"))
	if got := p.Await(t, `port=(\d)`, 2); got[1] != "2" {
		t.Errorf("the second match is %q", got)
	}
	if code := p.Stop(); code != 7 {
		t.Errorf("exit code %d, want 7", code)
	}
	if got, want := p.String(), "port=1\nport=2\nstopped\n"; got != want {
		t.Errorf("output %q, want %q", got, want)
	}
	p.Signal(t, syscall.SIGTERM) // which an ended process does not mind
}
