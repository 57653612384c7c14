// SPDX-License-Identifier: Apache-2.0

//go:build integration

package testcluster_test

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// This is the example in the package comment.
func TestPut_SurvivesTheLeader(t *testing.T) {
	cluster := testcluster.StartCluster(t, 3)
	leader := cluster.AwaitLeader(t)
	leader.Ctl(t, "put", "greeting", "hello")
	leader.Kill()
	next := cluster.Running().AwaitLeader(t)
	if got := next.Ctl(t, "get", "greeting", "--print-value-only"); got != "hello\n" {
		t.Errorf("got %q", got)
	}
}

func TestMember_RestartsOnItsDataWithOtherFlags(t *testing.T) {
	m := testcluster.Start(t)
	m.Ctl(t, "put", "k", "v")
	socket := filepath.Join(testprocess.TempDir(t), "other.sock")
	m.Flags = append(m.Flags, "--socket="+socket)
	m.Restart(t)
	if m.Socket() != socket {
		t.Errorf("the socket is %s, want %s", m.Socket(), socket)
	}
	remote := append(m.IssueCertificate(t, "alice").Flags(), "--endpoints="+m.Address(t, "client"))
	command := exec.Command(testprocess.Program(t, "bin/cleatctl"), append(remote, "get", "k")...)
	if out, err := command.CombinedOutput(); err != nil || string(out) != "k\nv\n" {
		t.Errorf("get at the client port: %q, %v", out, err)
	}
}

func TestMember_ReportsFailures(t *testing.T) {
	m := testcluster.New(t, "--max-txn-ops=many")
	m.Launch(t)
	if m.BecomesReady(t) || m.Wait() != 2 || !strings.Contains(m.Log(), "max-txn-ops") {
		t.Errorf("a member with a bad flag must exit with code 2, and name the flag")
	}
	if stderr := m.CtlFails(t, "put"); !strings.HasPrefix(stderr, "cleatctl: ") {
		t.Errorf("stderr is %q", stderr)
	}
}
