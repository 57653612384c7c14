// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// notInAnOutage are the commands of jsonCommands that need no member, or need what an
// earlier one has made. The test runs status, doctor and top itself.
var notInAnOutage = []string{
	"login", "logout", "context list", "context use", "context show", "snapshot status", "snapshot restore", "backup verify",
	"cert show", "ca lock", "ca unlock", "status", "doctor", "top",
}

// operator runs cleatctl with contexts of its own.
type operator struct{ path, home string }

// run returns cleatctl's output and exit code. It ends a command that reports an outage
// and goes on waiting.
func (o operator) run(t *testing.T, line, stdin string) (output string, code int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	command := exec.CommandContext(ctx, o.path, strings.Fields(line)...)
	command.Env, command.Stdin = append(os.Environ(), "XDG_CONFIG_HOME="+o.home, "VISUAL=true"), strings.NewReader(stdin)
	pipe, err := command.StdoutPipe()
	command.Stderr = command.Stdout
	if err != nil || command.Start() != nil {
		t.Errorf("cannot start %s: %v", o.path, err)
		return "", -1
	}
	for lines := bufio.NewScanner(pipe); lines.Scan(); {
		output += lines.Text() + "\n"
		if strings.HasPrefix(lines.Text(), "cleatctl: the cluster has no leader") {
			cancel()
		}
	}
	_ = command.Wait() // the exit code tells
	return output, command.ProcessState.ExitCode()
}

// await repeats a command until its output has all texts.
func (o operator) await(t *testing.T, line string, texts ...string) (output string) {
	t.Helper()
	testprocess.Eventually(t, line, func() error {
		output, _ = o.run(t, line, "")
		if slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(output, text) }) {
			return fmt.Errorf("want %q in\n%s", texts, output)
		}
		return nil
	})
	return output
}

func TestOutage_EveryCommandNamesTheMissingMembers(t *testing.T) {
	t.Parallel()
	o := operator{program(t, cleatctl), t.TempDir()}
	one := startCleatd(t, append(joinable, plaintextBackups, "--backup-to="+filepath.Join(t.TempDir(), "backups"))...)
	others := []member{startJoined(t, one, "--name=two"), startJoined(t, one, "--name=three")}
	var status struct{ Doors struct{ CA string } }
	var login struct{ Token string }
	if err := errors.Join(json.Unmarshal([]byte(one.must(t, "status --json")), &status),
		json.Unmarshal([]byte(one.must(t, "token create --client alice --role root --json")), &login)); err != nil {
		t.Fatal(err)
	}
	if output, code := o.run(t, "login "+status.Doors.CA+" --token="+login.Token, ""); code != 0 {
		t.Fatal(output)
	}
	socket, remote := "--socket="+one.Socket()+" ", "--context=127.0.0.1 "
	o.await(t, socket+"status", "backups       newest ")
	if output := o.await(t, remote+"status", "three", "No problems found."); strings.Contains(output, filepath.Dir(one.Socket())) {
		t.Errorf("a user sees paths:\n%s", output)
	}
	o.await(t, remote+"top --once --interval=100ms", "3 members")
	o.await(t, socket+"endpoint health --cluster", others[0].client+" is healthy", others[1].client+" is healthy")
	o.await(t, socket+"endpoint status --cluster", "https://"+others[0].client+", ", "https://"+others[1].client+", ")

	for _, m := range others {
		m.Stop()
	}
	named := []string{"no leader", "two (", "three (", " are missing: start cleatd there"}
	for _, line := range []string{socket + "status", remote + "status", socket + "doctor", socket + "top --once --interval=100ms", remote + "top --once --interval=100ms"} {
		if output := o.await(t, line, named...); strings.Contains(output, "member remove") || strings.Contains(output, "firewall") {
			t.Errorf("%s:\n%s", line, output)
		}
	}
	o.walk(t, []string{socket, remote}, named)
}

// walk runs all commands. Each must succeed, or name the outage and nothing else.
func (o operator) walk(t *testing.T, connections, named []string) {
	values := map[string]string{"dir": t.TempDir(), "lease": "7", "two": "2", "three": "3", "token": "0123456789abcdef"}
	if err := os.WriteFile(filepath.Join(values["dir"], "pass"), []byte("six words that nobody else knows\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	lines := map[string]string{"lease keep-alive 7": "", "get k --user=u:p": "", "member leave": "", "check perf": ""} // with their input
	for _, step := range jsonCommands {
		if !slices.Contains(notInAnOutage, commandName(step.line)) {
			lines[fillIn(t, step.line, values)] = step.stdin
		}
	}
	var running sync.WaitGroup
	slots := make(chan struct{}, 16)
	for line, stdin := range lines {
		for i, connection := range connections {
			command := commandName(line)
			if i == 0 && command == "renew" || i > 0 && (command == "defrag" || command == "endpoint status" || command == "endpoint hashkv") {
				continue // renew needs a context, and the others ask each endpoint
			}
			running.Go(func() {
				slots <- struct{}{}
				defer func() { <-slots }()
				var output string
				for range 5 { // on a busy machine the member's explanation may time out too
					var code int
					output, code = o.run(t, connection+"--command-timeout=300ms "+line, stdin)
					if socketOnly := code == 2 && i > 0; socketOnly || namesOutage(command, output, code, named) {
						return
					}
				}
				t.Errorf("%s%s:\n%s", connection, line, output)
			})
		}
	}
	running.Wait()
}

// namesOutage reports whether a command has worked without a leader, or says why it cannot.
func namesOutage(command, output string, code int, named []string) bool {
	says := func(text string) bool { return strings.Contains(output, text) }
	if code == 0 {
		return !says("expired or revoked")
	}
	reads := slices.Contains([]string{"get", "history", "member list", "user get", "ca status"}, command)
	return !slices.ContainsFunc(named, func(text string) bool { return !says(text) }) && !says("--cacert") && !(reads && says("may or may not"))
}
