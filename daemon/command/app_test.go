// SPDX-License-Identifier: Apache-2.0

package command

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"
)

func TestCommands_DisableCoreDumps(t *testing.T) {
	t.Setenv("GOTRACEBACK", "single")
	before, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	missing := filepath.Join(t.TempDir(), "missing")
	for _, args := range [][]string{
		{"cleatd", "--config", missing}, {"cleatd", "restore", missing, "--cluster-key", missing, "--config", missing},
	} {
		if err := unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0); err != nil {
			t.Fatal(err)
		}
		if code := (Build{}).Main(args, io.Discard); code != 2 {
			t.Errorf("%q ended with %d", args, code)
		}
		if now, err := unix.PrctlRetInt(unix.PR_GET_DUMPABLE, 0, 0, 0, 0); err != nil || now != 0 {
			t.Errorf("%q: dumpable is %d, %v", args, now, err)
		}
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, uintptr(before), 0, 0, 0); err != nil {
		t.Error(err)
	}
}

// run returns the exit code and what a command line prints to standard error.
func run(args ...string) (code int, stderr string) {
	output := new(strings.Builder)
	code = (Build{Version: "1"}).Main(append([]string{"cleatd"}, args...), output)
	return code, output.String()
}

func TestCommands_RefuseAnEmptyPathByItsFlag(t *testing.T) {
	for _, args := range [][]string{
		{"check", "--config", ""}, {"--config="}, {"reload", "--config="}, {"reload", "--socket", ""}, {"restore", "x", "--cluster-key="},
	} {
		flag, _, _ := strings.Cut(args[min(1, len(args)-1)], "=")
		if args[0] == "restore" {
			flag = "--cluster-key"
		}
		if code, stderr := run(args...); code != 2 || !strings.Contains(stderr, "flag "+flag+" is empty") {
			t.Errorf("%q: exit code %d, %s", args, code, stderr)
		}
	}
	t.Setenv("CLEATD_CONFIG", "")
	if code, stderr := run("check", "--data-dir", t.TempDir()); code != 0 {
		t.Errorf("with an empty variable: exit code %d, %s", code, stderr)
	}
}

func TestCommands_TakeFlagsThatStandBeforeThem(t *testing.T) {
	config := filepath.Join(t.TempDir(), "cleatd.toml")
	if err := os.WriteFile(config, []byte("nmae = \"x\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"--config", config, "check"}, {"--config=" + config, "check", "--name", "n"}, {"--name", "check", "--config", config, "check"}} {
		if code, stderr := run(args...); code != 2 || !strings.Contains(stderr, `unknown setting "nmae"`) {
			t.Errorf("%q: exit code %d, %s", args, code, stderr)
		}
	}
	for _, args := range [][]string{{"version"}, {"help"}, {"help", "check"}, {"--help"}} {
		if code, stderr := run(args...); code != 0 {
			t.Errorf("%q: exit code %d, %s", args, code, stderr)
		}
	}
	if code, stderr := run("chekc"); code != 2 || !strings.Contains(stderr, `"chekc"`) {
		t.Errorf("an unknown command: exit code %d, %s", code, stderr)
	}
}

func TestFlags_EveryOverriddenValueIsReported(t *testing.T) {
	app := Build{}.App()
	for _, command := range append(app.Commands, &cli.Command{Flags: app.Flags}) {
		for _, f := range command.Flags {
			name, takesValue := f.Names()[0], f.(cli.DocGenerationFlag).TakesValue()
			if takesValue == slices.Contains(switches, name) {
				t.Errorf("switches is wrong about --%s", name)
			}
			line := strings.Fields("cleatd " + command.Name + " --" + name + " a --json -" + name + "=b --" + name + " c")
			if got := overriddenFlags(line); takesValue && !slices.Equal(got, []string{"--" + name}) {
				t.Errorf("%q overrides %q", line, got)
			}
		}
	}
	for _, line := range []string{"--name a --name=a", "--name --name --socket --name", "restore --join a -- --join b", "--join a --join"} {
		if got := overriddenFlags(strings.Fields("cleatd " + line)); got != nil {
			t.Errorf("%s overrides %q", line, got)
		}
	}
}

func TestFlags_RepeatedListIsRefused(t *testing.T) {
	for _, command := range []string{"cleatd", "cleatd check"} {
		for _, flag := range []string{"--acme-deny", "--backup-recipients", "--client-crl-file"} {
			var stderr strings.Builder
			line := append(strings.Fields(command), "--data-dir", t.TempDir(), flag, "a", flag, "b")
			if code := (Build{}).Main(line, &stderr); code != 2 || !strings.Contains(stderr.String(), flag+" is repeated") {
				t.Errorf("%q: exit code %d: %s", line, code, &stderr)
			}
		}
	}
}

func TestFlags_RepeatedValueKeepsTheLast(t *testing.T) {
	var stderr strings.Builder
	line := []string{"cleatd", "check", "--data-dir", t.TempDir(), "--max-txn-ops", "many", "--max-txn-ops", "7"}
	if code := (Build{}).Main(line, &stderr); code != 0 {
		t.Errorf("exit code %d: %s", code, &stderr)
	}
	// cleatctl doctor takes any other line for the reason why the settings are rejected.
	if !strings.HasPrefix(stderr.String(), warningPrefix+"--max-txn-ops: "+repeatWarning) {
		t.Errorf("standard error: %q", &stderr)
	}
}
