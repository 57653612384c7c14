// SPDX-License-Identifier: Apache-2.0

//go:build integration

// Package ui tests the page of cleatctl ui in headless Chromium, against real members.
// It needs make build and Debian's chromium.
package ui

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// machine runs cleatctl with its own contexts, and with its member if it has one.
type machine struct {
	t      *testing.T
	dir    string
	env    []string
	member *testcluster.Member
	client *clientv3.Client
}

func newMachine(t *testing.T) *machine {
	dir := testprocess.TempDir(t)
	return &machine{t: t, dir: dir, env: append(os.Environ(), "XDG_CONFIG_HOME="+dir, "TMPDIR="+dir, "CLEATCTL_COMMAND_TIMEOUT=1m", "CLEATCTL_DIAL_TIMEOUT=1m")}
}

func startMember(t *testing.T, name string, flags ...string) *machine {
	t.Helper()
	return startCleatd(t, (*testcluster.Member).Start, name, flags)
}

// startWaiting returns a machine that is to join a cluster or to log in as an agent.
func startWaiting(t *testing.T, name string, flags ...string) *machine {
	t.Helper()
	return startCleatd(t, (*testcluster.Member).StartWaiting, name, flags)
}

func startCleatd(t *testing.T, start func(*testcluster.Member, testing.TB), name string, flags []string) *machine {
	t.Helper()
	m := newMachine(t)
	m.member = testcluster.NewIn(m.dir, append(testcluster.Joinable("--name="+name), flags...)...)
	start(m.member, t)
	m.client = m.member.Client(t)
	m.env = append(m.env, "CLEATCTL_SOCKET="+m.member.Socket())
	return m
}

func (m *machine) start(line string) *testprocess.Process {
	command := exec.Command(testprocess.Program(m.t, "bin/cleatctl"), strings.Fields(line)...)
	command.Env = m.env
	return testprocess.Start(m.t, command)
}

func (m *machine) run(lines ...string) (last *testprocess.Process) {
	m.t.Helper()
	for _, line := range lines {
		last = m.start(line)
		if last.Wait() != 0 {
			m.t.Fatalf("cleatctl %s: %s", line, last)
		}
	}
	return last
}

// printed returns the command for another machine that a command prints.
func (m *machine) printed(line string) string {
	m.t.Helper()
	return m.run(line).Await(m.t, `(?m)^cleatctl ((?:join|login) .*)$`, 1)[1]
}

func (m *machine) open(flags string) *browser {
	m.t.Helper()
	return openBrowser(m.t, m.start("ui --no-browser "+flags).Await(m.t, `(http://\S+)\n`, 1)[1])
}

func (m *machine) put(key, value string, options ...clientv3.OpOption) int64 {
	m.t.Helper()
	response, err := m.client.Put(m.t.Context(), key, value, options...)
	must(m.t, err)
	return response.Header.Revision
}

// awaitTime returns the time of a revision once the leader has recorded it.
func (m *machine) awaitTime(revision int64) (made time.Time) {
	m.t.Helper()
	history := admin.NewHistoryClient(m.client.ActiveConnection())
	testprocess.Eventually(m.t, "the revision has a time", func() error {
		byNumber, err := history.Locate(m.t.Context(), &admin.LocateRequest{Revision: revision})
		if err != nil {
			return err
		}
		made = byNumber.GetAt().GetTime().AsTime()
		byTime, err := history.Locate(m.t.Context(), &admin.LocateRequest{Time: byNumber.GetAt().GetTime()})
		if err == nil && byTime.GetAt().GetRevision() != revision {
			return fmt.Errorf("%v means %v", made, byTime.GetAt())
		}
		if err == nil && !byTime.GetAt().GetTime().AsTime().Equal(made) {
			return errors.New("the time still follows the clock")
		}
		return err
	})
	return made
}

// holds checks the keys below a prefix, given as "KEY=VALUE KEY=VALUE".
func (m *machine) holds(prefix, want string) {
	m.t.Helper()
	response, err := m.client.Get(m.t.Context(), prefix, clientv3.WithPrefix())
	must(m.t, err)
	var pairs []string
	for _, kv := range response.Kvs {
		pairs = append(pairs, string(kv.Key)+"="+string(kv.Value))
	}
	if got := strings.Join(pairs, " "); got != want {
		m.t.Fatalf("the store holds %q, want %q", got, want)
	}
}
