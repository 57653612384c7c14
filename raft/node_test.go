// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// member is a Node with a test machine in its own directory.
type member struct {
	*Node
	state *testMachine
	dir   string
	fatal chan error
}

func config(dir string) Config {
	return Config{
		Dir: filepath.Join(dir, "raft"), Member: 7, Bootstrap: true, Disk: new(logstore.OS),
		Logger: slog.New(slog.DiscardHandler),
	}
}

// open starts a member and stops it when the test ends.
func open(t testing.TB, dir string, with ...func(*Config)) *member {
	t.Helper()
	m, err := tryOpen(t, dir, with...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.stop(t) })
	return m
}

func tryOpen(t testing.TB, dir string, with ...func(*Config)) (*member, error) {
	t.Helper()
	b, err := openTestMachine(machinePath(dir))
	if err != nil {
		t.Fatal(err)
	}
	m := &member{state: b, dir: dir, fatal: make(chan error, 1)}
	c := config(dir)
	c.Fatal = func(err error) { m.fatal <- err }
	for _, f := range with {
		f(&c)
	}
	m.Node, err = Open(c, b)
	return m, err
}

func (m *member) stop(t testing.TB) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := m.Shutdown(ctx); err != nil {
		t.Errorf("shutdown: %v", err)
	}
}

func (m *member) sync(t testing.TB) {
	t.Helper()
	if err := m.AwaitReadIndex(timeout(t)); err != nil {
		t.Fatalf("sync: %v", err)
	}
}

// write proposes a unique command and returns its result. If the outcome is
// unknown, because a busy disk has cost the leader its leadership, it looks
// whether the command was applied, and proposes it again if not. The result is
// lost then.
func (m *member) write(t testing.TB, command string) string {
	t.Helper()
	for {
		result, err := m.Propose(timeout(t), []byte(command))
		switch {
		case err == nil:
			return string(result)
		case !errors.Is(err, ErrUnknown) && !errors.Is(err, ErrNoLeader):
			t.Fatalf("propose %.40q: %v", command, err)
		}
		m.sync(t) // the new leader has committed or dropped the command
		if slices.Contains(m.state.commands(), command) {
			return ""
		}
	}
}

// timeout returns a context that is longer than anything that works.
func timeout(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testprocess.Timeout)
	t.Cleanup(cancel)
	return ctx
}

// eventually polls until check returns nil.
func eventually(t testing.TB, check func() error) {
	t.Helper()
	deadline := time.After(testprocess.Timeout)
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return
		}
		select {
		case <-deadline:
			t.Fatalf("gave up: %v", err)
		case <-tick.C:
		}
	}
}

// receive returns the next value of c, and fails the test if none comes. A plain
// receive would block all other tests of the package until its timeout.
func receive[T any](t testing.TB, c <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-c:
	case <-time.After(testprocess.Timeout):
		t.Fatal("gave up waiting for a channel")
	}
	return value
}

func pause(d time.Duration) { <-time.After(d) }

var logStores = []string{logstore.WAL, logstore.BoltDB}

func withLogStore(kind string) func(*Config) { return func(c *Config) { c.LogStore = kind } }

func TestOpen_FailsWithoutADirectory(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := tryOpen(t, t.TempDir(), func(c *Config) { c.Dir = file + "/raft" }); err == nil {
		t.Error("opened below a file")
	}
}

func TestRestart_KeepsAcknowledgedCommands(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			dir := t.TempDir()
			m := open(t, dir, withLogStore(kind))
			for i := range 10 {
				line := fmt.Sprintf("line %d", i)
				if got, want := m.write(t, line), fmt.Sprintf("%d:%s", i+1, line); got != want {
					t.Fatalf("result %q, want %q", got, want)
				}
			}
			m.stop(t)
			again := open(t, dir, withLogStore(kind))
			again.sync(t)
			if got := len(again.state.commands()); got != 10 {
				t.Fatalf("%d commands after the restart, want 10", got)
			}
		})
	}
}

func TestCluster_AppliesTheSameCommands(t *testing.T) {
	c := threeVoters(t)
	var want []string
	for i := range 20 {
		line := fmt.Sprint(i)
		c.leader().write(t, line)
		want = append(want, line)
	}
	c.agree(t, want...)
	for _, m := range c.members {
		if got := m.Members(); len(got) != 3 || got[2] != (Member{ID: 3, Address: "member-3"}) {
			t.Errorf("members %+v", got)
		}
	}
}
