// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// follow starts cleatctl follow for an etcd and waits until it follows.
func (m member) follow(t testing.TB, source store) *testprocess.Process {
	t.Helper()
	p := testprocess.Start(t, m.Command(t, "follow", "--from", "http://"+strings.TrimPrefix(source.flags[0], "--endpoints=")))
	p.Await(t, `Following cluster (\w+) from`, 1)
	return p
}

// awaitSame waits until a cluster has everything that its source has.
func awaitSame(t testing.TB, source, here store) {
	t.Helper()
	testprocess.Eventually(t, "both have the same hash", func() error { // and the same compact revision, below which nothing can be read
		hash := func(s store) []string { return hashLine.FindStringSubmatch(s.ctl("endpoint", "hashkv", "-w", "json")) }
		if want, got := hash(source), hash(here); !slices.Equal(got, want) {
			return fmt.Errorf("%q, want %q", got, want)
		}
		return nil
	})
	testprocess.Eventually(t, "this cluster has the source's data", func() error {
		if want, got := source.contents(), here.contents(); got != want {
			return fmt.Errorf("cleat has\n%s\netcd has\n%s", got, want)
		}
		return nil
	})
}

func TestFollow_TakesOverFromARunningEtcd(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "etcd")
	address, process := startEtcdIn(t, dir)
	source := store{t, []string{"--endpoints=" + address}, process}
	source.writeHistory(7)
	m := startCleatd(t)
	here := store{t, []string{"--endpoints=unix://" + m.Socket()}, m.Process}

	follower := m.follow(t, source)
	awaitSame(t, source, here)
	source.writeHistory(25) // the follower compacts too
	source.ctl("lease", "revoke", strings.Fields(source.ctl("lease", "list"))[3])
	source.ctl("user", "add", "ann:word")
	awaitSame(t, source, here)
	if out, err := exec.Command(program(t, etcdctl), append(here.flags, "put", "a", "b")...).CombinedOutput(); err == nil || !strings.Contains(string(out), "follow --take-over") {
		t.Errorf("a put while the cluster follows: %v, %s", err, out)
	}

	if status := mustRun(t, cleatctl, "--socket="+m.Socket(), "status"); !strings.Contains(status, "follows       cluster ") {
		t.Errorf("the status is\n%s", status)
	}

	// What the source deletes and compacts while nobody follows it is missing later.
	follower.Signal(t, syscall.SIGKILL)
	follower.Wait()
	source.ctl("del", "k", "--prefix")
	source.writeHistory(50)
	follower = m.follow(t, source)
	awaitSame(t, source, here)

	output := mustRun(t, cleatctl, "--socket="+m.Socket(), "follow", "--from", "http://"+address, "--take-over", "--fence")
	if !strings.Contains(output, "has taken over") {
		t.Errorf("take-over printed %s", output)
	}
	if code := follower.Wait(); code != 0 {
		t.Errorf("the other follower ended with %d", code)
	}
	if out, err := exec.Command(program(t, etcdctl), append(source.flags, "put", "a", "b")...).CombinedOutput(); err == nil {
		t.Errorf("the source accepts a put after the fence: %s", out)
	}
	source.ctl("alarm", "disarm")
	awaitSame(t, source, here)
	if users := here.ctl("user", "list"); users != "ann\n" {
		t.Errorf("users %q", users)
	}
	here.ctl("put", "a", "b")
	if out, err := m.Command(t, "follow", "--from", "http://"+address).CombinedOutput(); err == nil || !strings.Contains(string(out), "only an empty one can follow") {
		t.Errorf("following again: %v, %s", err, out)
	}
}

func TestFollow_NamesTheRoleThatItNeedsAtTheSource(t *testing.T) {
	t.Parallel()
	address, process := startEtcdIn(t, filepath.Join(t.TempDir(), "etcd"))
	source := store{t, []string{"--endpoints=" + address}, process}
	for _, line := range []string{"user add root:word", "user grant-role root root", "user add ann:word", "auth enable"} {
		source.ctl(strings.Fields(line)...)
	}
	m := startCleatd(t)
	for _, flags := range []string{"", "--user=ann:word"} {
		if _, stderr, _ := m.ctl(t, "follow --from=http://"+address+" "+flags); !strings.HasSuffix(stderr, "add --user root, or use the certificate of such a user\n") {
			t.Errorf("follow %s: %s", flags, stderr)
		}
	}
}

// startOldEtcd starts Debian's etcd 3.4.
func startOldEtcd(t testing.TB) (address string, source store) {
	t.Helper()
	if _, err := os.Stat(filepath.Join("..", "..", debianEtcd)); errors.Is(err, fs.ErrNotExist) {
		t.Skip("Debian's etcd is missing: make setup")
	}
	address = testprocess.FreeAddress(t)
	source = store{t, []string{"--endpoints=" + address}, testprocess.Start(t, exec.Command(program(t, debianEtcd),
		"--data-dir="+t.TempDir(), "--listen-peer-urls=http://"+testprocess.FreeAddress(t),
		"--listen-client-urls=http://"+address, "--advertise-client-urls=http://"+address))}
	testprocess.Eventually(t, "etcd answers", func() error {
		out, err := exec.Command(program(t, debianCtl), "--endpoints="+address, "endpoint", "health").CombinedOutput()
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	return address, source
}

// Debian's etcd 3.4 has neither AuthStatus nor the revision of a hash.
func TestFollow_OldEtcd(t *testing.T) {
	t.Parallel()
	address, source := startOldEtcd(t)
	source.writeHistory(7)
	m := startCleatd(t)
	follower := m.follow(t, source)
	source.ctl("user", "add", "ann:word")
	source.ctl("put", "last", "1")
	mustRun(t, cleatctl, "--socket="+m.Socket(), "follow", "--from", "http://"+address, "--take-over", "--fence")
	follower.Wait()
	here := store{t, []string{"--endpoints=unix://" + m.Socket()}, m.Process}
	if got, users := here.ctl("get", "last", "--print-value-only"), here.ctl("user", "list"); got != "1\n" || users != "ann\n" {
		t.Errorf("after the take-over: last = %q, users %q", got, users)
	}
}

func TestFollow_OldEtcdWithoutUsers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ before, after, roles string }{{"user add ann:word", "user delete ann", ""}, {"put k v", "role add new", "new\n"}} {
		t.Run(c.after, func(t *testing.T) {
			t.Parallel()
			address, source := startOldEtcd(t)
			m := startCleatd(t)
			source.ctl(strings.Fields(c.before)...)
			m.followOnce(t, "http://"+address)
			source.ctl(strings.Fields(c.after)...)
			m.must(t, "follow --take-over --fence --from=http://"+address)
			if users, roles := m.must(t, "user list"), m.must(t, "role list"); users != "" || roles != c.roles {
				t.Errorf("after the take-over: users %q, roles %q", users, roles)
			}
		})
	}
}

// A second site follows the first one over mutual TLS.
func TestFollow_AnotherCleat(t *testing.T) {
	t.Parallel()
	first, second := startCleatd(t), startCleatd(t)
	source, here := store{t, []string{"--endpoints=unix://" + first.Socket()}, first.Process}, store{t, []string{"--endpoints=unix://" + second.Socket()}, second.Process}
	source.writeHistory(7)
	flags := append([]string{"--socket=" + second.Socket(), "follow", "--from=https://" + first.client}, first.IssueCertificate(t, "root").Flags()...)
	follower := testprocess.Start(t, exec.Command(program(t, cleatctl), flags...))
	awaitSame(t, source, here)
	source.writeHistory(25)
	awaitSame(t, source, here)
	first.Signal(t, syscall.SIGKILL) // the first site is lost
	if output := mustRun(t, cleatctl, "--socket="+second.Socket(), "follow", "--take-over", "--force"); !strings.Contains(output, "changes of the source are missing") {
		t.Errorf("take-over printed %s", output)
	}
	follower.Stop()
	here.ctl("put", "a", "b")
}

// The second site has the last copy of what the first one has lost.
func TestFollow_RefusesASourceFromAnOldDiskImage(t *testing.T) {
	t.Parallel()
	data, image := filepath.Join(testprocess.TempDir(t), "data"), filepath.Join(testprocess.TempDir(t), "image")
	first, second := startCleatd(t, "--data-dir="+data), startCleatd(t)
	first.Stop()
	if out, err := exec.Command("cp", "-a", data, image).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	follow := func() *testprocess.Process {
		return testprocess.Start(t, second.Command(t, "follow", "--from=unix://"+first.Socket()))
	}
	first = startCleatd(t, "--data-dir="+data)
	for _, line := range []string{"put lost 1", "put lost 2", "role add lost"} {
		first.must(t, line)
	}
	follower := follow()
	follower.Await(t, `Following cluster \w+ from revision 3`, 1)
	follower.Stop()
	first.Stop()

	first = startCleatd(t, "--data-dir="+image)
	for _, want := range []string{"behind this cluster at 3", "hash of the keys differs"} {
		follower = follow()
		testprocess.Eventually(t, "follow refuses", func() error {
			if out := follower.String(); !strings.Contains(out, want) {
				return fmt.Errorf("it printed %q, want %q", out, want)
			}
			return nil
		})
		code := follower.Wait()
		if got := second.must(t, "get lost") + second.must(t, "role list"); code == 0 || got != "lost\n2\nlost\n" {
			t.Errorf("follow exited with %d, and the second site has %q", code, got)
		}
		for range 3 { // the source passes the second site
			first.must(t, "put lost other")
		}
	}
}
