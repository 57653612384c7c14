// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// checkHasNoCluster checks that the machine waits, and has written no identity.
func (m member) checkHasNoCluster(t *testing.T) {
	t.Helper()
	m.refuses(t, "this machine has no cluster", "status")
	for _, name := range []string{"member.json", "pki", "raft", "state"} {
		if _, err := os.Stat(filepath.Join(m.DataDir(), name)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s in the data directory: %v, want none", name, err)
		}
	}
}

func TestWaiting_CommandsNameTheWaysForward(t *testing.T) {
	t.Parallel()
	address := testprocess.FreeAddress(t)
	m := startWaiting(t, append(joinable, "--listen-client="+address)...)
	for _, line := range []string{
		"get k", "get k --consistency=s", "put k v", "ls", "lock k -- true", "lease grant 10", "user list",
		"member list", "invite", "token list", "ca status", "cert issue bob --out=" + t.TempDir(), "backup list",
		"snapshot save " + filepath.Join(t.TempDir(), "backup.db"), "recover --force-new-cluster",
		"follow --take-over --force", "agent list", "top --once",
	} {
		t.Run(line, func(t *testing.T) {
			stdout, stderr, ok := m.ctl(t, "--command-timeout=2m "+line) // etcd's client repeats some requests for seconds
			if ok || stdout != "" || strings.Count(stderr, "\n") != 1 {
				t.Errorf("succeeded: %t; printed %q and %q, want one line of error", ok, stdout, stderr)
			}
			for _, want := range []string{"has no cluster", "cleatctl init", "cleatctl invite", "cleatctl login --agent", "cleatd restore"} {
				if !strings.Contains(stderr, want) {
					t.Errorf("%q lacks %q", stderr, want)
				}
			}
		})
	}
	testprocess.Start(t, m.Command(t, "watch", "k")).Await(t, "has no cluster", 1) // it keeps waiting, as in an outage
	if conn, err := net.Dial("tcp", address); err == nil {
		t.Errorf("the client port is open; closing it: %v", conn.Close())
	}
	m.checkHasNoCluster(t)
}

func TestInit_IsIdempotent(t *testing.T) {
	t.Parallel()
	m := startWaiting(t, joinable...)
	created := m.json(t, "init", "")
	status := m.json(t, "status", "")
	want := map[string]any{"created": true, "clusterId": status["clusterId"], "memberId": status["memberId"]}
	if !maps.Equal(created, want) {
		t.Errorf("init printed %v, want %v", created, want)
	}
	m.must(t, "put k v")
	m.Restart(t)

	want["created"] = false
	for _, line := range []string{"init", "init --force-new-cluster", "init --second-site"} {
		if again := m.json(t, line, ""); !maps.Equal(again, want) {
			t.Errorf("%s on the member printed %v, want %v", line, again, want)
		}
	}
	joined := startJoined(t, m, "--name=two")
	if out := joined.must(t, "init"); !strings.HasSuffix(out, hexID(t, status["clusterId"])+"; nothing has changed\n") {
		t.Errorf("init on a member that has joined printed %q", out)
	}
	for _, each := range []member{m, joined} {
		if got := each.must(t, "get k"); got != "k\nv\n" {
			t.Errorf("got %q", got)
		}
	}
}

func TestInit_ConcurrentOnesCreateOneCluster(t *testing.T) {
	t.Parallel()
	m := startWaiting(t)
	var commands []*testprocess.Process
	for range 4 {
		commands = append(commands, testprocess.Start(t, m.Command(t, "init")))
	}
	created := 0
	for _, p := range commands {
		if code := p.AwaitExit(t); code != 0 {
			t.Errorf("init exited with code %d", code)
		}
		created += strings.Count(p.String(), " created; ")
	}
	if founded := strings.Count(m.Log(), `msg="cluster founded"`); created != 1 || founded != 1 {
		t.Errorf("%d commands report a creation, and cleatd has logged %d", created, founded)
	}
}

func TestInit_CopiesOfOneDiskShareNoIdentity(t *testing.T) {
	t.Parallel()
	original := startWaiting(t)
	original.Shutdown(t)
	clone := member{Member: testcluster.New(t)}
	must(t, os.CopyFS(clone.DataDir(), os.DirFS(original.DataDir())))
	seen := map[string]bool{}
	for _, m := range []member{original, clone} {
		m.StartWaiting(t)
		cluster := hexID(t, m.json(t, "init", "")["clusterId"])
		root, err := os.ReadFile(m.IssueCertificate(t, "alice").CAFile)
		must(t, err)
		key, err := os.ReadFile(filepath.Join(m.DataDir(), "pki", "cluster.key"))
		must(t, err)
		for what, value := range map[string]string{"ID": cluster, "CA": string(root), "cluster key": string(key)} {
			if seen[value] {
				t.Errorf("both clusters have the same %s", what)
			}
			seen[value] = true
		}
	}
}

func TestInit_RefusesOnAnAgent(t *testing.T) {
	t.Parallel()
	m, agent := startAgent(t)
	m.must(t, "put k v")
	agent.refuses(t, "run cleatctl logout --agent first", "init", "init --force-new-cluster")
	if got := agent.must(t, "get k"); got != "k\nv\n" {
		t.Errorf("the agent returns %q", got)
	}
}

// Each case leaves evidence of a cluster, and returns the settings of a machine that has lost its disk.
func TestInit_RefusesEvidenceOfAClusterUnlessForced(t *testing.T) {
	t.Parallel()
	for name, prepare := range map[string]func(t *testing.T) (flags []string, advice string){
		"a snapshot in the target": func(t *testing.T) ([]string, string) {
			target := t.TempDir()
			flags := []string{plaintextBackups, "--backup-to=" + target}
			lost := startCleatd(t, flags...)
			lost.must(t, "backup now")
			lost.Kill()
			return flags, "cleatd restore " + target
		},
		"a chain in the target": func(t *testing.T) ([]string, string) {
			lost := startChainMember(t, plaintextBackups)
			lost.putAndAwait(2)
			lost.Kill()
			return []string{plaintextBackups, "--continuous-backup-to=" + lost.target}, "cleatd restore " + lost.target
		},
		"a cluster in join": func(t *testing.T) ([]string, string) {
			address := startCleatd(t, joinable...).Address(t, "peer")
			return append(joinable, "--join="+testprocess.ClosedAddress(t)+","+address), "a cluster runs at " + address
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			flags, advice := prepare(t)
			m := startWaiting(t, flags...)
			m.refuses(t, advice, "init", "init --second-site")
			m.refuses(t, "cleatctl init --force-new-cluster", "init")
			m.checkHasNoCluster(t)

			m.Shutdown(t)
			m.Flags = append(m.Flags, "--init-if-empty")
			m.StartWaiting(t)
			m.refuses(t, advice, "status", "put k v")
			m.checkHasNoCluster(t)

			m.must(t, "init --force-new-cluster")
			m.must(t, "put k v")
		})
	}
}
