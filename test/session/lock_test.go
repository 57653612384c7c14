// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestLock_RunsCommandsAsEtcdctlDoes(t *testing.T) {
	t.Parallel()
	for server, clients := range startBoth(t) {
		for _, args := range [][]string{
			{"lock", "name", "env"}, // only its variables for the lock are compared
			{"lock", "name", "--ttl", "5", "--", "sh", "-c", "env | grep ETCD_LOCK | sort; echo told >&2; exit 3"},
			{"lock", "name", "--", "sh", "-c", "kill -9 $$"},
			{"lock", "name", "true"}, {"lock", "name", "false"}, {"lock", "name", "/no/such/program"},
			{"lock", "name", "--", "cat"}, // stdin is empty
			{"get", "name", "--prefix", "--keys-only"},
		} {
			got, want := clients[0].output(t, args...), clients[1].output(t, args...)
			if args[len(args)-1] == "env" {
				got, want = linesWith(got, "ETCD_LOCK"), linesWith(want, "ETCD_LOCK")
			}
			if got != want || want == "" {
				t.Errorf("%s: %q\ncleatctl: %s\n etcdctl: %s", server, args, got, want)
			}
		}
	}
}

// linesWith returns the lines that contain a word.
func linesWith(text, word string) string {
	var found []string
	for line := range strings.Lines(text) {
		if strings.Contains(line, word) {
			found = append(found, line)
		}
	}
	return strings.Join(found, "")
}

// A client waits for a lock that the other client program holds.
func TestLock_ExcludesEtcdctl(t *testing.T) {
	t.Parallel()
	for server, clients := range startBoth(t) {
		for i, form := range []string{"simple", "fields", "json"} {
			first, second := clients[i%2], clients[(i+1)%2]
			holder := first.start(t, "lock", "name", "-w", form)
			holder.awaitOutput(t, `\n`)
			waiter := second.start(t, "lock", "name", "-w", form)
			clients[0].awaitKeys(t, 2)
			interrupted := clients[0].start(t, "lock", "name", "-w", form)
			clients[0].awaitKeys(t, 3)
			stop(t, interrupted, syscall.SIGINT, 1) // an interrupted waiter leaves no key
			clients[0].awaitKeys(t, 2)
			if waiter.stdout.String() != "" {
				t.Errorf("%s: both clients hold the lock: %s %s", server, holder.stdout, waiter.stdout)
			}
			stop(t, holder, syscall.SIGTERM, 0)
			waiter.awaitOutput(t, `\n`)
			stop(t, waiter, syscall.SIGINT, 0)
			one, other := lockKeys.ReplaceAllString(holder.stdout.String(), "${1}${2}X"), lockKeys.ReplaceAllString(waiter.stdout.String(), "${1}${2}X")
			if one != other || !strings.Contains(one, "X") {
				t.Errorf("%s, -w %s: the first client printed %q, the second %q", server, form, one, other)
			}
			clients[0].awaitKeys(t, 0)
		}
	}
}

func stop(t *testing.T, h *process, signal os.Signal, want int) {
	t.Helper()
	h.Signal(t, signal)
	if code := h.Wait(); code != want {
		t.Errorf("%q: exit code %d, want %d: %s", h.args, code, want, h.stderr)
	}
	if strings.HasSuffix(h.args[0], "cleatctl") && !strings.Contains(h.stderr.String(), "interrupted") {
		t.Errorf("%q: stderr does not mention the interruption: %q", h.args, h.stderr)
	}
}

// awaitKeys waits until the lock has n keys.
func (c *cli) awaitKeys(t *testing.T, n int) {
	t.Helper()
	testprocess.Eventually(t, "number of keys of the lock", func() error {
		out := c.output(t, "get", "name", "--prefix", "--keys-only")
		if got := strings.Count(out, "name/"); got != n {
			return fmt.Errorf("%d, want %d: %s", got, n, out)
		}
		return nil
	})
}

// SIGTERM is passed to the command. The lock is released when the command has ended.
func TestLock_IsFreeAfterSIGTERM(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	h := ours.start(t, "lock", "name", "--", "sh", "-c", "trap 'echo tidied; exit 7' TERM; echo runs; while :; do read -t 1 x <$0 || :; done", emptyPipe(t))
	h.awaitOutput(t, "runs")
	h.Signal(t, syscall.SIGTERM)
	if code := h.Wait(); code != 7 || !strings.Contains(h.stdout.String(), "tidied") || !strings.Contains(h.stderr.String(), "releasing name/") {
		t.Errorf("exit code %d, stdout %s, stderr %s", code, h.stdout, h.stderr)
	}
	ours.awaitKeys(t, 0)
}

// emptyPipe returns a pipe that nobody writes to.
func emptyPipe(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	open, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = open.Close() })
	return path
}

// If the lock is lost, cleatctl fails, also if the command may keep running.
func TestLock_ReportsALoss(t *testing.T) {
	t.Parallel()
	ours := cleatctlAtCleatd(t)
	path := emptyPipe(t)
	held := ours.start(t, "lock", "name")
	held.awaitOutput(t, "name/")
	ours.output(t, "lease", "revoke", strings.TrimPrefix(strings.TrimSpace(held.stdout.String()), "name/"))
	if code := held.Wait(); code != 1 || !strings.Contains(held.stderr.String(), "was lost") {
		t.Errorf("exit code %d, stderr %s", code, held.stderr)
	}
	run := ours.start(t, "lock", "name", "--keep-running", "--", "sh", "-c", "echo $ETCD_LOCK_KEY; read x <$0", path)
	run.awaitOutput(t, "name/")
	lease := strings.TrimPrefix(strings.TrimSpace(run.stdout.String()), "name/")
	ours.output(t, "lease", "revoke", lease)
	testprocess.Eventually(t, "cleatctl notices the loss", func() error {
		if !strings.Contains(run.stderr.String(), "lost") {
			return fmt.Errorf("stderr is %q", run.stderr)
		}
		return nil
	})
	writeLine(t, path)
	if code := run.Wait(); code != 1 {
		t.Errorf("exit code %d, stderr %s", code, run.stderr)
	}
}

func writeLine(t *testing.T, path string) {
	t.Helper()
	w, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, "go on\n"); err != nil {
		t.Fatal(err)
	}
	_ = w.Close()
}

// Candidates of both client programs follow one another, and both programs show the
// same leaders.
func TestElect_TogetherWithEtcdctl(t *testing.T) {
	t.Parallel()
	for server, clients := range startBoth(t) {
		ours, theirs := clients[0], clients[1]
		watchers := []*process{ours.start(t, "elect", "-l", "name"), theirs.start(t, "elect", "name", "-l")}
		json := []*process{ours.start(t, "elect", "-l", "name", "-w", "json"), theirs.start(t, "elect", "-l", "name", "-w", "json")}
		one := ours.start(t, "elect", "name", "one")
		one.awaitOutput(t, `^name/[0-9a-f]+\none\n$`)
		for _, each := range watchers {
			each.awaitOutput(t, `^name/[0-9a-f]+\none\n$`)
		}
		two := theirs.start(t, "elect", "name", "two")
		ours.awaitKeys(t, 2)
		interrupted := ours.start(t, "elect", "name", "never")
		ours.awaitKeys(t, 3)
		stop(t, interrupted, syscall.SIGINT, 1)
		ours.awaitKeys(t, 2)
		stop(t, one, syscall.SIGTERM, 0)
		two.awaitOutput(t, `^name/[0-9a-f]+\ntwo\n$`)
		for _, each := range watchers {
			each.awaitOutput(t, `^name/[0-9a-f]+\none\nname/[0-9a-f]+\ntwo\n$`)
			each.Signal(t, syscall.SIGINT)
			if code := each.Wait(); code != 0 {
				t.Errorf("%s: %q: exit code %d: %s", server, each.args, code, each.stderr)
			}
		}
		stop(t, two, syscall.SIGINT, 0)
		if a, b := watchers[0].stdout.String(), watchers[1].stdout.String(); a != b {
			t.Errorf("%s: cleatctl printed %q, etcdctl %q", server, a, b)
		}
		for _, each := range json {
			each.awaitOutput(t, `(?s)"key".*\n.*"key".*\n`)
		}
		if a, b := jsonHeaders.ReplaceAllString(json[0].stdout.String(), ""), jsonHeaders.ReplaceAllString(json[1].stdout.String(), ""); a != b || !strings.Contains(a, "kvs") {
			t.Errorf("%s: cleatctl printed %q, etcdctl %q", server, a, b)
		}
	}
}

// jsonHeaders matches the headers of responses, whose revision varies.
var jsonHeaders = regexp.MustCompile(`"header":\{[^}]*\},`)
