// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package programs runs programs that need etcd against cleat, with the settings that
// docs/start/applications.md gives for them. They come from Debian packages, which make setup
// installs. Their tests need root, for a network of their own.
package programs

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/testsupport/isolate"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

func TestMain(m *testing.M) { isolate.Main(m, nil) }

// member is a cleatd with the certificate of one client.
type member struct {
	endpoint     string // HOST:PORT
	ca, crt, key string
}

// startMember starts cleatd with its default client port.
func startMember(t *testing.T, dir string) member {
	t.Helper()
	m := member{endpoint: "127.0.0.1:2379", ca: dir + "/client/ca.crt", crt: dir + "/client/app.crt", key: dir + "/client/app.key"}
	testprocess.Start(t, exec.Command(testprocess.Program(t, "bin/cleatd"), "--data-dir", dir+"/data", "--socket", dir+"/s", "--listen-client", m.endpoint)).
		Await(t, "msg=ready", 1)
	run(t, exec.Command(testprocess.Program(t, "bin/cleatctl"), "--socket", dir+"/s", "cert", "issue", "app", "--out", dir+"/client"))
	return m
}

// startAgent starts a member, and an agent that also listens on loopback.
func startAgent(t *testing.T, dir, listen string) {
	t.Helper()
	start := func(name string, flags ...string) (ctl func(args ...string) *exec.Cmd) {
		flags = append(flags, "--data-dir", dir+"/"+name, "--socket", dir+"/"+name+".sock")
		testprocess.Start(t, exec.Command(testprocess.Program(t, "bin/cleatd"), flags...)).Await(t, "msg=ready", 1)
		return func(args ...string) *exec.Cmd {
			return exec.Command(testprocess.Program(t, "bin/cleatctl"), append([]string{"--socket", dir + "/" + name + ".sock"}, args...)...)
		}
	}
	member := start("member", "--advertise", "127.0.0.1")
	login, err := member("token", "create", "--client", "app").Output()
	if err != nil {
		t.Fatal(err)
	}
	agent := start("agent", "--listen-client", "127.0.0.1:0", "--listen-agent", listen)
	run(t, agent(append(strings.Fields(string(login))[1:], "--agent")...))
}

// run runs a command that must succeed.
func run(t *testing.T, c *exec.Cmd) {
	t.Helper()
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", strings.Join(c.Args, " "), err, out)
	}
}
