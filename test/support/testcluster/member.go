// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// Member is one cleatd through all its restarts. A literal with Dir is a valid Member, which has
// cleatd's own defaults, including its ports; New makes one that does not collide with others.
//
// Its methods may be called concurrently, but not while it is started or a field is changed.
type Member struct {
	// Process is the latest incarnation, and nil before the first start. It provides Signal,
	// Stop, Kill, AwaitExit, and Await for a line of the log.
	*testprocess.Process

	Dir      string   // has the data directory and the socket, unless Flags name others
	Flags    []string // of cleatd, as --flag=value; a later one overrides an earlier one, except a list
	Env      []string // added to the test's environment for cleatd
	Waits    bool     // an empty data directory founds no cluster, as without --init-if-empty
	Cleatd   string   // the path of another cleatd than bin/cleatd, such as an older version
	Cleatctl string   // the path of another cleatctl than bin/cleatctl

	Namespace string // the network namespace of cleatd, if it is not the test's
}

// Start returns the only member of a new cluster, which is ready. With a token in its flags, it joins one.
func Start(t testing.TB, flags ...string) *Member {
	t.Helper()
	m := New(t, flags...)
	m.Start(t)
	return m
}

// StartWaiting returns a new machine that has no cluster, and responds on its socket. It is for a test
// that makes it join one, or log in as an agent.
func StartWaiting(t testing.TB, flags ...string) *Member {
	t.Helper()
	m := New(t, flags...)
	m.StartWaiting(t)
	return m
}

// New is NewIn with a temporary directory.
func New(t testing.TB, flags ...string) *Member {
	t.Helper()
	return NewIn(testprocess.TempDir(t), flags...)
}

// NewIn returns a member that has not started. Unless the flags say otherwise, it is named "one"
// and takes any free client port.
func NewIn(dir string, flags ...string) *Member {
	defaults := []string{"--name=one", "--listen-client=127.0.0.1:0"}
	return &Member{Dir: dir, Flags: slices.Concat(defaults, flags)}
}

// DataDir returns the path of the member's data directory.
func (m *Member) DataDir() string { return m.pathFlag("--data-dir=", "data") }

// Socket returns the path of the member's Unix socket.
func (m *Member) Socket() string { return m.pathFlag("--socket=", "cleat.sock") }

// pathFlag returns the value of the last flag with a prefix, or else the path of a name in Dir.
func (m *Member) pathFlag(prefix, name string) string {
	for _, flag := range slices.Backward(m.Flags) {
		if path, found := strings.CutPrefix(flag, prefix); found {
			return path
		}
	}
	return filepath.Join(m.Dir, name)
}

// Start starts cleatd and waits until it is ready.
func (m *Member) Start(t testing.TB) {
	t.Helper()
	m.Launch(t)
	if !m.BecomesReady(t) {
		t.Fatalf("cleatd in %s exited with code %d before it was ready", m.Dir, m.Wait())
	}
}

// StartWaiting sets Waits, starts cleatd, and waits until it says what it waits for.
func (m *Member) StartWaiting(t testing.TB) {
	t.Helper()
	m.Waits = true
	m.Launch(t)
	m.Await(t, `msg=waiting `, 1)
}

// Launch starts cleatd and does not wait for it.
func (m *Member) Launch(t testing.TB) {
	t.Helper()
	paths := []string{"--data-dir=" + m.DataDir(), "--socket=" + m.Socket()}
	command := exec.Command(program(t, m.Cleatd, "bin/cleatd"), slices.Concat(paths, m.Flags)...)
	if m.Namespace != "" { // ip replaces itself with cleatd, so signals reach that
		command = exec.Command("ip", append([]string{"netns", "exec", m.Namespace}, command.Args...)...)
	}
	command.Env = os.Environ()
	if !m.Waits { // older versions refuse the flag, and only warn of the variable
		command.Env = append(command.Env, "CLEATD_INIT_IF_EMPTY=true")
	}
	command.Env = append(command.Env, m.Env...)
	command.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	m.Process = testprocess.Start(t, command)
	// This runs before testprocess sends SIGTERM. A paused member would not react to that, and a
	// member of a cluster would first try to hand over to others that are stopping too.
	t.Cleanup(m.Process.Kill)
}

// program returns the path that a test has chosen, or else that of a built program.
func program(t testing.TB, chosen, built string) string {
	t.Helper()
	if chosen != "" {
		return chosen
	}
	return testprocess.Program(t, built)
}

// BecomesReady waits until cleatd is ready or has exited, and reports whether it became ready. It
// reads the log, which must be text at the level info or debug.
func (m *Member) BecomesReady(t testing.TB) bool {
	t.Helper()
	// The interval is short so that a test can kill a member right after its start.
	poll := time.NewTicker(time.Millisecond)
	defer poll.Stop()
	deadline := time.After(testprocess.Timeout)
	for len(m.readyLines()) == 0 {
		select {
		case <-poll.C:
		case <-m.Exited():
			return len(m.readyLines()) > 0
		case <-deadline:
			t.Fatalf("cleatd in %s is not ready within %v", m.Dir, testprocess.Timeout)
		}
	}
	return true
}

// readyLine is what cleatd logs with its addresses whenever it begins to serve: after its start,
// and again after it has joined a cluster.
var readyLine = regexp.MustCompile(`msg="?ready"? .*\n`)

func (m *Member) readyLines() []string { return readyLine.FindAllString(m.Log(), -1) }

// Log returns what the latest incarnation has printed so far.
func (m *Member) Log() string { return m.Process.String() }

// Address returns the HOST:PORT of a listener: "client", "peer", "ca" or "metrics". A listener
// with the port 0 may get another address at each start and at a join.
func (m *Member) Address(t testing.TB, listener string) string {
	t.Helper()
	lines := m.readyLines()
	if len(lines) == 0 {
		t.Fatalf("cleatd in %s has not been ready", m.Dir)
	}
	latest := lines[len(lines)-1]
	for field := range strings.FieldsSeq(latest) {
		if address, found := strings.CutPrefix(field, listener+"="); found {
			return address
		}
	}
	t.Fatalf("cleatd in %s has no listener %q: %s", m.Dir, listener, latest)
	return ""
}

// Shutdown is Stop for a member that must stop cleanly. It fails the test unless cleatd is still
// running, and exits with code 0 after SIGTERM.
func (m *Member) Shutdown(t testing.TB) {
	t.Helper()
	if m.HasExited() {
		t.Fatalf("cleatd in %s has exited by itself, with code %d", m.Dir, m.Wait())
	}
	m.Signal(t, syscall.SIGTERM)
	if code := m.AwaitExit(t); code != 0 {
		t.Errorf("cleatd in %s exited with code %d after SIGTERM, want 0", m.Dir, code)
	}
}

// Restart is Shutdown followed by Start.
func (m *Member) Restart(t testing.TB) {
	t.Helper()
	m.Shutdown(t)
	m.Start(t)
}
