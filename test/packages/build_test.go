// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// baseTools are the programs, besides Go and make, that a build may use. Every Debian
// machine has them.
const baseTools = "awk bash cat chmod cmp cp cut date dirname find grep gzip install ln ls mkdir mv realpath rm sed sh sort tail uname"

// testTargets may install tools. The target test is not among them.
var testTargets = []string{
	"setup", "ci", "test-all", "lab", "faults", "fleet", "model", "compare-failures", "compare-teams", "long",
	"lint-packages", "release",
}

// bareMachine is a copy of the checkout, and a PATH with only Go, make and baseTools.
// The user seems to be root, and the installers only print their arguments.
type bareMachine struct{ checkout, bin string }

func newBareMachine(t *testing.T, paths ...string) bareMachine {
	t.Helper()
	m := bareMachine{t.TempDir(), t.TempDir()}
	runCommand(t, "sh", append([]string{"-c", `tar -C ../.. --exclude=./.git --exclude=./.build --exclude=./dist --exclude=./run -cf - "$@" | tar -C "$0" -xf -`, m.checkout}, paths...)...)
	for name := range strings.FieldsSeq("go make " + baseTools) {
		path, err := exec.LookPath(name)
		if err == nil {
			err = os.Symlink(path, filepath.Join(m.bin, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	m.fake(t, "id", "echo 0")
	for _, name := range []string{"apt", "apt-get", "dpkg", "dpkg-deb", "npm", "sudo"} {
		m.fake(t, name, `echo "RAN `+name+` $*" >>`+m.transcript())
	}
	return m
}

func (m bareMachine) transcript() string { return filepath.Join(m.bin, "transcript") }

func (m bareMachine) fake(t *testing.T, name, script string) {
	t.Helper()
	// A file that this process has open for writing may be busy when it is run.
	runCommand(t, "sh", "-c", `printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0"`, filepath.Join(m.bin, name), script)
}

// run returns what a script and the installers that it calls have printed, in order.
func (m bareMachine) run(t *testing.T, script string) (string, error) {
	t.Helper()
	c := exec.Command("sh", "-c", `: >"$0"; exec >>"$0" 2>&1; `+script, m.transcript())
	c.Dir, c.Env = m.checkout, append(os.Environ(), "PATH="+m.bin, "MAKEFLAGS=", "MAKELEVEL=")
	err := c.Run()
	return readFile(t, m.transcript()), err
}

// machineState lists the installed packages and the files in /etc of the machine at root.
func machineState(t *testing.T, root string) (state []string) {
	t.Helper()
	status, _ := os.ReadFile(filepath.Join(root, "var/lib/dpkg/status")) // only Debian has it
	for entry := range strings.SplitSeq(string(status), "\n\n") {
		state = append(state, strings.Join(regexp.MustCompile(`(?m)^(Package|Status|Version): .*`).FindAllString(entry, -1), ", "))
	}
	_ = filepath.WalkDir(filepath.Join(root, "etc"), func(path string, d fs.DirEntry, _ error) error { // what cannot be read cannot be written
		if info, err := os.Lstat(path); err == nil {
			state = append(state, fmt.Sprint(path, " ", info.Mode(), " ", info.Size(), " ", info.ModTime()))
		}
		return nil
	})
	return state
}

// differences returns the lines that only one of two states has.
func differences(before, after []string) (lines []string) {
	for _, line := range slices.Concat(before, after) {
		if !slices.Contains(before, line) || !slices.Contains(after, line) {
			lines = append(lines, line)
		}
	}
	return lines
}

func TestBuild_NeedsOnlyGoAndChangesNothing(t *testing.T) {
	t.Parallel()
	m := newBareMachine(t, ".")
	// With the same version and the tools in place, Go has nothing to link again.
	runCommand(t, "sh", "-c", `mkdir -p "$0/.build/tools" && cp ../../.build/tools/nfpm ../../.build/tools/sbom ../../.build/tools/image "$0/.build/tools/" || true`, m.checkout)
	version, _ := runCommand(t, "sh", "../../packaging/version.sh", "version")
	commit, _ := runCommand(t, "sh", "../../packaging/version.sh", "commit")

	before := machineState(t, "/")
	output, err := m.run(t, fmt.Sprintf("CLEAT_VERSION=%s CLEAT_COMMIT=%s make build deb ARCHES=%s", strings.TrimSpace(version), strings.TrimSpace(commit), runtime.GOARCH))
	if err != nil || strings.Contains(output, "RAN ") || strings.Contains(output, "not found") {
		t.Errorf("the build needs or installs other tools: %v\n%s", err, output)
	}
	if changed := differences(before, machineState(t, "/")); len(changed) > 0 {
		t.Errorf("the build changed the machine:\n%s", strings.Join(changed, "\n"))
	}
	if found, _ := filepath.Glob(m.checkout + "/dist/*.deb"); len(found) != 1 {
		t.Errorf("built %q", found)
	}
}

func TestMachineState_ShowsEveryChange(t *testing.T) {
	root := t.TempDir()
	change := func(script string) { runCommand(t, "sh", "-ec", `cd "$0"; `+script, root) }
	change("mkdir -p etc var/lib/dpkg; echo a >etc/a")
	for _, script := range []string{"echo 'Package: haproxy' >>var/lib/dpkg/status", "ln -s nowhere etc/b.service", "echo b >>etc/a", "rm etc/a"} {
		before := machineState(t, root)
		change(script)
		if len(differences(before, machineState(t, root))) == 0 {
			t.Errorf("not noticed: %s", script)
		}
	}
}

func TestMakefile_OnlyTestTargetsInstallTools(t *testing.T) {
	m := newBareMachine(t, "Makefile", "VERSION", "packaging/version.sh")
	// make --dry-run would run the lines that call make.
	runCommand(t, "sed", "-i", "s/$(MAKE)/make/", m.checkout+"/Makefile")
	installs := regexp.MustCompile(`setup\.sh (install|podman|lint)|(lab|lint)\.sh|apt-get|npm`)
	for _, target := range regexp.MustCompile(`(?m)^\.PHONY: (\S+)`).FindAllStringSubmatch(readFile(t, "../../Makefile"), -1) {
		plan, err := m.run(t, "make --dry-run "+target[1])
		switch {
		case err != nil:
			t.Errorf("%s: %v: %s", target[1], err, plan)
		case !slices.Contains(testTargets, target[1]):
			if installs.MatchString(plan) {
				t.Errorf("make %s installs tools:\n%s", target[1], plan)
			}
		case !strings.HasPrefix(plan, "sh packaging/dev/setup.sh install\n"):
			t.Errorf("make %s does not get its tools first:\n%s", target[1], plan)
		}
	}
}

func TestBuild_WithoutGoSaysSo(t *testing.T) {
	m := newBareMachine(t, "Makefile", "VERSION", "go.mod", "packaging")
	output, err := m.run(t, `rm "$PATH/go"; make build`)
	if err == nil || !strings.Contains(output, "Go is not installed") || strings.Contains(output, "RAN ") {
		t.Errorf("%v: %s", err, output)
	}
}

func TestSetup_ListsFirstAndPrefersUnpacking(t *testing.T) {
	m := newBareMachine(t, "packaging/dev", "test/node")
	output, err := m.run(t, `rm "$PATH/go"; sh packaging/dev/setup.sh install`)
	for _, want := range []string{
		`^Installing test tools .*: golang-go .* patroni.*\nUnpacking test tools below \.build: .*certbot .*\nRAN `,
		`RAN apt-get install .* DPkg::Path=\S+/\.build/no-service:.* patroni`,
		`RAN apt-get -qq download certbot`,
	} {
		if err != nil || !regexp.MustCompile(want).MatchString(output) {
			t.Fatalf("%v: want %s in\n%s", err, want, output)
		}
	}
	if regexp.MustCompile(`RAN apt-get install .*(certbot|haproxy)`).MatchString(output) {
		t.Errorf("installs what it can unpack:\n%s", output)
	}

	// These are the calls of Debian's maintainer scripts.
	for _, name := range []string{"deb-systemd-helper", "deb-systemd-invoke", "update-rc.d", "invoke-rc.d", "systemctl", "pg_createcluster"} {
		m.fake(t, name, `echo `+name+` "$@"`)
	}
	output, err = m.run(t, `set -e; PATH=$PWD/.build/no-service:$PATH
		deb-systemd-helper enable a.service; deb-systemd-invoke start a.service
		update-rc.d a defaults 19 21; invoke-rc.d a start
		systemctl enable a.service; systemctl --system daemon-reload
		pg_createcluster 15 main`)
	if want := "deb-systemd-helper update-state a.service\nupdate-rc.d a defaults-disabled 19 21\nsystemctl --system daemon-reload\n"; err != nil || output != want {
		t.Errorf("%v: a package's script ran\n%swant\n%s", err, output, want)
	}
}
