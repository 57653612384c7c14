// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package programs runs programs that need etcd against cleat, with the settings that
// docs/start/applications.md gives for them. They come from Debian packages, which make setup
// installs. Their tests need root, for a network of their own.
//
// The files failures_*.go have a long test, in which Patroni and kube-apiserver run while one of three
// members of cleat or etcd fails:
//
//	make compare-failures STORES=cleat FAULTS=frozen,cut
//
// The files teams_*.go have another, in which two kube-apiservers and a lock holder share such a
// cluster with a noisy user:
//
//	make compare-teams STORES=cleat PHASE=10s
package programs

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/isolate"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestMain(m *testing.M) { isolate.Main(m, nil) }

// clientAddress is that of the member from startMember.
const clientAddress = "127.0.0.1:2379"

// start starts a cleatd with its default name and ports, which are free in the tests' network.
func start(t *testing.T, flags ...string) *testcluster.Member {
	t.Helper()
	m := &testcluster.Member{Dir: testprocess.TempDir(t), Flags: flags}
	m.Start(t)
	return m
}

// startWaiting is start for a machine that is to join a cluster or to log in as an agent.
func startWaiting(t *testing.T, flags ...string) *testcluster.Member {
	t.Helper()
	m := &testcluster.Member{Dir: testprocess.TempDir(t), Flags: flags}
	m.StartWaiting(t)
	return m
}

// startMember starts a member at clientAddress, and issues the certificate of one client. Its
// files are below dir, which a test may open to a program of another user.
func startMember(t *testing.T, dir string) (*testcluster.Member, testcluster.Certificate) {
	t.Helper()
	m := start(t, "--listen-client="+clientAddress)
	return m, m.IssueCertificateIn(t, dir+"/client", "app")
}

// startAgent starts a member, and an agent that also listens on loopback.
func startAgent(t *testing.T, listen string) {
	t.Helper()
	login := start(t, "--advertise=127.0.0.1").Ctl(t, "token", "create", "--client", "app")
	agent := startWaiting(t, "--listen-client=127.0.0.1:0", "--listen-agent="+listen)
	agent.Ctl(t, append(strings.Fields(login)[1:], "--agent")...)
}

// run runs a command that must succeed.
func run(t *testing.T, c *exec.Cmd) {
	t.Helper()
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(c.Args, " "), err, out)
	}
}
