// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"

	"github.com/cleatd/cleat/test/support/testprocess"
)

var clientPrograms = map[string]string{"cleatctl": cleatctl, "etcdctl37": etcdctl, "etcdctl34": debianCtl}

func TestScripts_AgainstEtcd(t *testing.T) {
	for name, path := range clientPrograms {
		t.Run(name, func(t *testing.T) {
			runScripts(t, path, func() []string { return []string{"--endpoints=" + startEtcd(t)} })
		})
	}
}

func TestScripts_OverTheSocket(t *testing.T) {
	for name, path := range clientPrograms {
		t.Run(name, func(t *testing.T) {
			runScripts(t, path, func() []string {
				m := startCleatd(t)
				if path == cleatctl {
					return []string{"--socket=" + m.Socket()}
				}
				return []string{"--endpoints=unix://" + m.Socket()}
			})
		})
	}
}

func TestScripts_OverMutualTLS(t *testing.T) {
	for name, path := range clientPrograms {
		t.Run(name, func(t *testing.T) {
			runScripts(t, path, func() []string {
				m := startCleatd(t)
				return append([]string{"--endpoints=https://" + m.client}, m.issue(t)...)
			})
		})
	}
}

// runScripts runs every script with one client program, each against a new server.
// Scripts call the program ctl. The function connect starts a server and returns the
// flags to reach it.
func runScripts(t *testing.T, client string, connect func() []string) {
	t.Parallel()
	path, flags := program(t, client), connect()
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata",
		RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			env.Setenv("ETCDCTL_API", "3")
			env.Setenv("TTL", "5")
			env.Setenv("KEPT", "5")
			if *longLeases {
				env.Setenv("TTL", "10")
				env.Setenv("KEPT", "60")
			}
			env.Setenv("PATH", env.WorkDir+"/bin:"+os.Getenv("PATH"))
			return writeWrapper(filepath.Join(env.WorkDir, "bin"), path, flags)
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"capture": captureGroup, "await": awaitFile, "until": awaitStdout, "watching": awaitWatch,
		},
	})
}

// writeWrapper writes the program ctl, which runs the client with its flags.
func writeWrapper(dir, path string, flags []string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	text := fmt.Sprintf("#!/bin/sh\nexec '%s' '%s' \"$@\"\n", path, strings.Join(flags, "' '"))
	return os.WriteFile(filepath.Join(dir, "ctl"), []byte(text), 0o755)
}

// captureGroup implements capture NAME REGEXP: it sets a variable to the first group
// that matches in the last stdout.
func captureGroup(ts *testscript.TestScript, _ bool, args []string) {
	found := regexp.MustCompile(args[1]).FindStringSubmatch(ts.ReadFile("stdout"))
	if found == nil {
		ts.Fatalf("%s is not in %q", args[1], ts.ReadFile("stdout"))
	}
	ts.Setenv(args[0], found[1])
}

// awaitFile implements await FILE REGEXP: it waits until the file matches.
func awaitFile(ts *testscript.TestScript, _ bool, args []string) {
	pattern := regexp.MustCompile(args[1])
	pollScript(ts, func() error {
		content, err := os.ReadFile(ts.MkAbs(args[0]))
		if err == nil && !pattern.Match(content) {
			err = fmt.Errorf("%s does not match %s:\n%s", args[0], args[1], content)
		}
		return err
	})
}

// awaitStdout implements until REGEXP PROGRAM ARG...: it runs the program until its
// stdout matches.
func awaitStdout(ts *testscript.TestScript, _ bool, args []string) {
	pattern := regexp.MustCompile(args[0])
	pollScript(ts, func() error {
		out, err := scriptCommand(ts, args[1:]...)
		if err == nil && !pattern.Match(out) {
			err = fmt.Errorf("%q printed %q, which does not match %s", args[1:], out, args[0])
		}
		return err
	})
}

// awaitWatch implements watching FILE KEY: it puts the key until the watch that
// writes to the file has received it, because no client prints when a watch has
// started.
func awaitWatch(ts *testscript.TestScript, _ bool, args []string) {
	pollScript(ts, func() error {
		if out, err := scriptCommand(ts, "ctl", "put", args[1], "seen"); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		content, err := os.ReadFile(ts.MkAbs(args[0]))
		if err == nil && !strings.Contains(string(content), args[1]) {
			err = fmt.Errorf("no %s in %s yet: %s", args[1], args[0], content)
		}
		return err
	})
}

// scriptCommand runs a program with the script's PATH.
func scriptCommand(ts *testscript.TestScript, args ...string) ([]byte, error) {
	command := exec.Command(ts.MkAbs(filepath.Join(ts.Getenv("WORK"), "bin", args[0])), args[1:]...)
	command.Env = []string{"ETCDCTL_API=3", "PATH=" + ts.Getenv("PATH"), "HOME=" + ts.Getenv("HOME")}
	return command.Output()
}

func pollScript(ts *testscript.TestScript, try func() error) {
	deadline := time.Now().Add(2 * testprocess.Timeout)
	err := try()
	for ; err != nil; err = try() {
		if time.Now().After(deadline) {
			ts.Fatalf("%v", err)
		}
		<-time.After(50 * time.Millisecond)
	}
}

// A script that was written for etcdctl prints the same when cleatctl takes etcdctl's
// place.
func TestScripts_SameOutputWithCleatctl(t *testing.T) {
	t.Parallel()
	for server, start := range map[string]func() string{
		"cleatd": func() string { return startCleatd(t, "--bcrypt-cost=4").Endpoint() },
		"etcd":   func() string { return startEtcd(t) },
		"agent": func() string {
			_, agent := startAgent(t, "--bcrypt-cost=4", "--administrators=any") // the script manages users
			return agent.Endpoint()
		},
	} {
		t.Run(server, func(t *testing.T) {
			t.Parallel()
			want := scriptOutput(t, etcdctl, start())
			if got := scriptOutput(t, cleatctl, start()); got != want {
				t.Errorf("with cleatctl the script prints\n%s\nwith etcdctl\n%s", got, want)
			}
		})
	}
}

// scriptOutput runs the script with a client program under the name etcdctl.
func scriptOutput(t *testing.T, client, endpoint string) string {
	t.Helper()
	dir := t.TempDir()
	if err := os.Symlink(program(t, client), filepath.Join(dir, "etcdctl")); err != nil {
		t.Fatal(err)
	}
	script, err := filepath.Abs(filepath.Join("testdata", "etcdctl.sh"))
	if err != nil {
		t.Fatal(err)
	}
	command := exec.CommandContext(t.Context(), "bash", script)
	command.Env = append(os.Environ(), "WORK="+dir, "PATH="+dir+":"+os.Getenv("PATH"), "ETCDCTL_ENDPOINTS="+endpoint, "ETCDCTL_DIAL_TIMEOUT=20s", "ETCDCTL_COMMAND_TIMEOUT=20s")
	var stderr strings.Builder
	command.Stderr = &stderr
	out, err := command.Output()
	if text := string(out); err != nil || !strings.HasSuffix(text, "== done\n") {
		t.Fatal(fmt.Errorf("%s: %w\n%s\n%s", client, err, text, &stderr))
	}
	return string(out)
}
