// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startEtcd runs etcd on an empty data directory and returns its address.
func startEtcd(t testing.TB) string {
	t.Helper()
	address, _ := startEtcdIn(t, t.TempDir())
	awaitClusterVersion(t, address)
	return address
}

// startEtcdIn runs etcd on a data directory that may have data.
func startEtcdIn(t testing.TB, dir string, flags ...string) (address string, process *testprocess.Process) {
	t.Helper()
	address = testprocess.FreeAddress(t)
	process = testprocess.Start(t, exec.Command(program(t, etcd), append([]string{
		"--data-dir=" + dir, "--log-level=panic", "--listen-peer-urls=http://" + testprocess.FreeAddress(t),
		"--listen-client-urls=http://" + address, "--advertise-client-urls=http://" + address,
	}, flags...)...))
	testprocess.Eventually(t, "etcd becomes healthy", func() error {
		r, err := http.Get("http://" + address + "/health")
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if r.StatusCode != http.StatusOK {
			return errors.New(r.Status)
		}
		return nil
	})
	return address, process
}

// clusterVersion returns the version that etcd has determined for its cluster. It
// checks every five seconds whether to raise or lower it.
func clusterVersion(t testing.TB, address string) string {
	t.Helper()
	r, err := http.Get("http://" + address + "/version")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	var version struct{ Etcdcluster string }
	if err := json.NewDecoder(r.Body).Decode(&version); err != nil {
		t.Fatal(err)
	}
	return version.Etcdcluster
}

// awaitClusterVersion waits until etcd knows its cluster's version. Before that, a
// downgrade request crashes it.
func awaitClusterVersion(t testing.TB, address string) {
	t.Helper()
	testprocess.Eventually(t, "etcd has the cluster version 3.7", func() error {
		if version := clusterVersion(t, address); !strings.HasPrefix(version, "3.7.") {
			return fmt.Errorf("it is %q", version)
		}
		return nil
	})
}

// member is a running cleatd, with what the tests of this package do to it.
type member struct {
	*testcluster.Member
	client string // the address of the client listener at the start
}

// startCleatd runs a member on an empty data directory, unless a flag names another.
func startCleatd(t testing.TB, flags ...string) member {
	t.Helper()
	m := testcluster.Start(t, flags...)
	return member{Member: m, client: m.Address(t, "client")}
}

// startWaiting runs a cleatd that has no cluster, and so no client listener.
func startWaiting(t testing.TB, flags ...string) member {
	t.Helper()
	return member{Member: testcluster.StartWaiting(t, flags...)}
}

// startJoined runs a joinable cleatd, and joins it to the cluster of a host.
func startJoined(t testing.TB, host member, flags ...string) member {
	t.Helper()
	m := testcluster.StartWaiting(t, testcluster.Joinable(flags...)...)
	m.Join(t, host.Member)
	return member{Member: m, client: m.Address(t, "client")}
}

// joinable are the flags of a member that others can join. Parallel tests append to it, so it
// must have no spare capacity.
var joinable = slices.Clip(testcluster.Joinable())

// ctl runs a line of cleatctl. It returns stderr only if the command fails.
func (m member) ctl(t testing.TB, line string) (stdout, stderr string, ok bool) {
	t.Helper()
	stdout, stderr, ok = m.TryCtl(t, strings.Fields(line)...)
	if ok {
		return stdout, "", true
	}
	return stdout, stderr, false
}

// must is ctl for commands that must succeed.
func (m member) must(t testing.TB, line string) string {
	t.Helper()
	return m.Ctl(t, strings.Fields(line)...)
}

// issue issues alice's client certificate and returns the flags with which clients use it.
func (m member) issue(t testing.TB) []string {
	t.Helper()
	return m.IssueCertificate(t, "alice").Flags()
}

// clientCommand returns a command of cleatctl or etcdctl. Hundreds of them run, and Go's
// runtime takes half of etcdctl's processor time unless it has one thread and a larger
// heap.
func clientCommand(ctx context.Context, path string, args ...string) *exec.Cmd {
	command := exec.CommandContext(ctx, path, args...)
	if filepath.Base(path) != filepath.Base(cleatctl) {
		command.Env = append(os.Environ(), "GOMAXPROCS=1", "GOGC=400")
	}
	return command
}

// mustRun runs a program to its end and returns its stdout.
func mustRun(t testing.TB, name string, args ...string) string {
	t.Helper()
	command := clientCommand(t.Context(), program(t, name), args...)
	var stderr strings.Builder
	command.Stderr = &stderr
	out, err := command.Output()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s%s", filepath.Base(name), args, err, out, &stderr)
	}
	return string(out)
}
