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

func TestFlags_RepeatedValueIsKeptOrReported(t *testing.T) {
	lists := []string{"join", "access-log-rules", "audit-log-rules", "acme-names", "acme-allow", "acme-deny"}
	app := Build{}.App()
	for _, command := range append(app.Commands, &cli.Command{Flags: app.Flags}) {
		for _, f := range command.Flags {
			name := f.Names()[0]
			if takesValue := f.(cli.DocGenerationFlag).TakesValue(); takesValue == slices.Contains(switches, name) {
				t.Errorf("switches is wrong about --%s", name)
			} else if !takesValue {
				continue
			}
			line := strings.Fields("cleatd " + command.Name + " --" + name + " a --json -" + name + "=b --" + name + " c")
			merged, overridden := mergeRepeated(line)
			want, reported := "c", true
			if slices.Contains(lists, name) {
				want, reported = "a,b,c", false
			}
			if merged[len(merged)-1] != want || slices.Contains(overridden, "--"+name) != reported {
				t.Errorf("%q is %q, overridden: %q", line, merged, overridden)
			}
		}
	}
}

func TestFlags_RepeatsThatLeaveTheLineAsItIs(t *testing.T) {
	for line, want := range map[string]string{
		"--name a --name=a": "", "--name --name --socket --name": "", "restore --join a -- --join b": "", "--join a --join": "",
		"--join a --join= --join b": "--join",
	} {
		args := strings.Fields("cleatd " + line)
		if merged, overridden := mergeRepeated(args); !slices.Equal(merged, args) || strings.Join(overridden, " ") != want {
			t.Errorf("%s is %q, overridden: %q", line, merged, overridden)
		}
	}
}

func FuzzMergeRepeated(f *testing.F) {
	f.Add("--join a -join=b --json --name")
	f.Fuzz(func(t *testing.T, line string) {
		args := strings.Split("cleatd "+line, " ")
		merged, _ := mergeRepeated(args)
		for i, arg := range args {
			if _, value, _ := strings.Cut(arg, "="); !strings.HasSuffix(merged[i], value) {
				t.Errorf("%q has become %q", arg, merged[i])
			}
		}
	})
}
