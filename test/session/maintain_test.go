// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startMaintain starts a maintain whose command prints "running", and exits when its input is closed.
func startMaintain(t *testing.T, m *testcluster.Member) (p *testprocess.Process, input io.Closer) {
	t.Helper()
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	t.Cleanup(func() { _ = w.Close() }) // the test may have closed it
	command := m.Command(t, "maintain", "--", "sh", "-c", "echo running; exec cat >/dev/null 2>&1")
	command.Stdin = r
	return testprocess.Start(t, command), w
}

func awaitInStatus(t *testing.T, m *testcluster.Member, text string) {
	t.Helper()
	testprocess.Eventually(t, text, func() error {
		if stdout, stderr, _ := m.TryCtl(t, "status"); !strings.Contains(stdout, text) {
			return errors.New(stdout + stderr)
		}
		return nil
	})
}

// As with systemctl reboot, each command exits while its member still runs.
func TestMaintain_RebootsThreeMembersThatAskAtOnce(t *testing.T) {
	c := testcluster.StartCluster(t, 3)
	waiting := map[*testcluster.Member]*testprocess.Process{}
	for _, m := range c {
		waiting[m] = testprocess.Start(t, m.Command(t, "maintain", "--", "true"))
	}
	for len(waiting) > 0 {
		var next *testcluster.Member
		testprocess.Eventually(t, "the next turn", func() error {
			for m, p := range waiting {
				if p.HasExited() {
					next = m
					return nil
				}
			}
			return errors.New("all commands wait")
		})
		if p := waiting[next]; p.Wait() != 0 {
			t.Fatal(p)
		}
		delete(waiting, next)
		awaitInStatus(t, next, "it waits for its restart")
		next.Shutdown(t)
		for _, m := range c.Running() {
			awaitInStatus(t, m, "it is not back yet")
			m.Ctl(t, "put", "key", "value")
		}
		for _, p := range waiting {
			if p.HasExited() {
				t.Fatalf("a second command has run: %s", p)
			}
		}
		next.Start(t)
	}
	awaitInStatus(t, c[0], "3 of 3 voters ready; 1 more may fail")
}

func TestMaintain_KeepsTheTurnWhileItsCommandMayRun(t *testing.T) {
	c := testcluster.StartCluster(t, 3)
	first, input := startMaintain(t, c[0])
	first.Await(t, "running", 1)
	second, _ := startMaintain(t, c[1])
	second.Await(t, "waiting: m1 has the turn", 1)

	c[0].Restart(t)
	awaitInStatus(t, c[1], "its command is running")
	interrupted, _ := startMaintain(t, c[0])
	interrupted.Await(t, "waiting: another cleatctl maintain runs on this machine", 1)
	interrupted.Signal(t, syscall.SIGINT)
	if code := interrupted.AwaitExit(t); code != 1 || strings.Contains(interrupted.String()+second.String(), "running") {
		t.Fatalf("exit code %d:\n%s\n%s", code, interrupted, second)
	}
	if err := input.Close(); err != nil || first.AwaitExit(t) != 0 {
		t.Fatalf("%v: %s", err, first)
	}

	second.Await(t, "running", 1)
	second.Kill()
	awaitInStatus(t, c[2], "has not reported the outcome")
	if got := c[2].Ctl(t, "maintain", "--release", "m2"); got != "Released the turn of m2\n" {
		t.Errorf("the release printed %q", got)
	}
	if got := c[2].CtlFails(t, "maintain", "--", "false"); !strings.Contains(got, "the turn has ended") {
		t.Errorf("a failed command printed %q", got)
	}
}

func TestMaintain_RunsAtOnceOnAnAgentWithoutItsCluster(t *testing.T) {
	m, agent := startAgent(t)
	m.Shutdown(t)
	if got := agent.must(t, "maintain -- echo ran"); got != "ran\n" {
		t.Errorf("got %q", got)
	}
}
