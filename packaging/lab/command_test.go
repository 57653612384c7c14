// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
)

// result is the output of a command, without the last newline, and its exit
// code.
type result struct {
	stdout, stderr string
	code           int
}

func (s result) String() string {
	return fmt.Sprintf("exit code %d\nstdout: %s\nstderr: %s", s.code, s.stdout, s.stderr)
}

// exec runs a command as root in the machine.
func (m *machine) exec(args ...string) result { return m.execWithInput("", args...) }

// execWithInput runs a command with standard input.
func (m *machine) execWithInput(stdin string, args ...string) result {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(m.t.Context()), timeout) // also used after a test has failed
	defer cancel()
	c := exec.CommandContext(ctx, "nsenter", append([]string{"--target", fmt.Sprint(m.initPID.Load()),
		"--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup", "--root", "--wd",
		"env", "-i", "-C", "/root", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/root", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive", "SYSTEMD_PAGER="},
		args...)...)
	c.Stdin = strings.NewReader(stdin)
	return resultOf(m.t, c)
}

// resultOf runs a command of the host, which may fail.
func resultOf(t testing.TB, c *exec.Cmd) result {
	t.Helper()
	var out, errs bytes.Buffer
	c.Stdout, c.Stderr = &out, &errs
	err := c.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%s: %v", strings.Join(c.Args, " "), err)
	}
	return result{strings.TrimRight(out.String(), "\n"), strings.TrimRight(errs.String(), "\n"), c.ProcessState.ExitCode()}
}

// run runs a command that must succeed, and returns its stdout.
func (m *machine) run(args ...string) string {
	m.t.Helper()
	s := m.exec(args...)
	if s.code != 0 {
		m.t.Fatalf("%s# %s: %v", m.name, strings.Join(args, " "), s)
	}
	return s.stdout
}

// sh runs a shell script that must succeed.
func (m *machine) sh(line string) string {
	m.t.Helper()
	return m.run("sh", "-ec", line)
}

// mustFail runs a command that must fail, and returns its stderr.
func (m *machine) mustFail(args ...string) string {
	m.t.Helper()
	s := m.exec(args...)
	if s.code == 0 {
		m.t.Fatalf("%s# %s succeeded, want an error: %v", m.name, strings.Join(args, " "), s)
	}
	return s.stderr
}

// execAs runs a command as another user with all groups of that user.
func (m *machine) execAs(user string, args ...string) result {
	m.t.Helper()
	return m.exec(append([]string{"runuser", "-u", user, "--"}, args...)...)
}

// property returns a property of a unit from systemctl show.
func (m *machine) property(unit, name string) string {
	m.t.Helper()
	return m.run("systemctl", "show", "--value", "-p", name, unit)
}

// awaitProperty waits until a property of a unit has a value.
func (m *machine) awaitProperty(unit, name, want string) {
	m.t.Helper()
	eventually(m.t, fmt.Sprintf("%s: %s of %s is %q", m.name, name, unit, want), func() error {
		if is := m.property(unit, name); is != want {
			return fmt.Errorf("it is %q", is)
		}
		return nil
	})
}

// journal returns the messages in the journal of the current boot.
func (m *machine) journal(args ...string) string {
	m.t.Helper()
	m.run("journalctl", "--sync")
	return m.run(append([]string{"journalctl", "--quiet", "--no-pager", "-b", "-o", "cat"}, args...)...)
}

// wantNoWarnings fails if cleatd has warned in this boot, other than that it waits for cleatctl init.
func (m *machine) wantNoWarnings() {
	m.t.Helper()
	for line := range strings.Lines(m.journal("-u", "cleatd", "-p", "warning")) {
		if !strings.HasPrefix(line, "waiting ") || !strings.Contains(line, "cleatctl init") {
			m.t.Errorf("the journal has a warning: %s", line)
		}
	}
}

// writeFile writes a file in the machine.
func (m *machine) writeFile(path, text string) {
	m.t.Helper()
	to := m.path(path)
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(to, []byte(text), 0o644); err != nil {
		m.t.Fatal(err)
	}
}

// copyIn copies files of the host to /root in the machine, and returns their
// names.
func (m *machine) copyIn(files ...string) []string {
	m.t.Helper()
	var names []string
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			m.t.Fatal(err)
		}
		names = append(names, filepath.Base(file))
		if err := os.WriteFile(m.path(filepath.Join("/root", filepath.Base(file))), text, 0o755); err != nil {
			m.t.Fatal(err)
		}
	}
	return names
}

// wantContains fails unless text contains part.
func wantContains(t testing.TB, text, part string) {
	t.Helper()
	if !strings.Contains(text, part) {
		t.Errorf("want %q in:\n%s", part, text)
	}
}

// Directories that packaging/dev/lab.sh fills: the packages of this checkout, the
// same packages with a lower version, and a cleatd that hangs on request.
const (
	newestPackages = "../../dist"
	olderPackages  = "../../.build/lab/older"
	buildDir       = "../../.build/lab"
)

// debPackage returns this architecture's deb package in a directory.
func debPackage(t testing.TB, dir string) string {
	t.Helper()
	return singleFile(t, filepath.Join(dir, "cleat_*_"+runtime.GOARCH+".deb"))
}

// rpmPackage returns this architecture's rpm package in a directory.
func rpmPackage(t testing.TB, dir string) string {
	t.Helper()
	arch := map[string]string{"amd64": "x86_64", "arm64": "aarch64"}[runtime.GOARCH]
	return singleFile(t, filepath.Join(dir, "cleat-*."+arch+".rpm"))
}

func singleFile(t testing.TB, pattern string) string {
	t.Helper()
	found, err := filepath.Glob(pattern)
	if err != nil || len(found) != 1 {
		t.Fatalf("%d files match %s, want one: run make lab", len(found), pattern)
	}
	return found[0]
}

// installDeb installs the deb package of a directory.
func (m *machine) installDeb(dir string) {
	m.t.Helper()
	m.run("dpkg", "-i", m.copyIn(debPackage(m.t, dir))[0])
}

// installMember installs the deb package of a directory, and creates a cluster of one member.
func (m *machine) installMember(dir string) {
	m.t.Helper()
	m.installDeb(dir)
	m.run("cleatctl", "init")
}

// installedVersion returns the version that dpkg reports.
func (m *machine) installedVersion() string {
	m.t.Helper()
	return m.run("dpkg-query", "-f", "${Version}", "-W", "cleat")
}
