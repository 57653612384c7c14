// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const unitsDir = "../../packaging/systemd"

// TestUnits_PassSystemdAnalyze wants no output, because systemd-analyze exits
// with 0 even for unknown settings.
func TestUnits_PassSystemdAnalyze(t *testing.T) {
	needProgram(t, "systemd-analyze", "systemd")
	verifyUnits(t, "system", "cleatd.service", "cleatd.socket", "cleatd-net.socket", "cleatctl-render.service")
	verifyUnits(t, "user", "cleatctl-renew.service", "cleatctl-renew.timer")
}

// verifyUnits checks units of the "system" or the "user" manager.
func verifyUnits(t *testing.T, manager string, names ...string) {
	t.Helper()
	root := unpackedDeb(t)
	dir := t.TempDir()
	t.Setenv("XDG_RUNTIME_DIR", dir) // systemd-analyze --user needs it
	var paths []string
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(root, "usr/lib/systemd", manager, name))
		if err != nil {
			t.Fatal(err)
		}
		// The programs are unpacked and not installed.
		shown := strings.ReplaceAll(string(text), "/usr/bin/cleat", filepath.Join(root, "usr/bin/cleat"))
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(shown), 0o600); err != nil {
			t.Fatal(err)
		}
		paths = append(paths, path)
	}
	stdout, stderr := runCommand(t, "systemd-analyze", append([]string{"verify", "--man=no", "--" + manager}, paths...)...)
	if stdout+stderr != "" {
		t.Errorf("systemd-analyze verify printed\n%s%s", stdout, stderr)
	}
}

// TestUnits_ServiceIsSandboxed limits the exposure level, which ranges from 0
// (safe) to 10.
func TestUnits_ServiceIsSandboxed(t *testing.T) {
	needProgram(t, "systemd-analyze", "systemd")
	stdout, stderr := runCommand(t, "systemd-analyze", "security", "--offline=true", "--threshold=15", "--no-pager", filepath.Join(unitsDir, "cleatd.service"))
	if stderr != "" || !strings.Contains(stdout, "Overall exposure level for cleatd.service: 1.") {
		t.Errorf("systemd-analyze security printed\n%s%s", stdout, stderr)
	}
}

// TestAppArmor_ParsesTheProfile compiles the profile. It does not load it,
// which needs a kernel with AppArmor.
func TestAppArmor_ParsesTheProfile(t *testing.T) {
	needProgram(t, "apparmor_parser", "apparmor")
	profile := filepath.Join(unpackedDeb(t), "etc/apparmor.d/usr.bin.cleatd")
	stdout, stderr := runCommand(t, "apparmor_parser", "--skip-kernel-load", "--skip-cache", "--skip-read-cache", profile)
	for line := range strings.Lines(stdout + stderr) {
		if !strings.Contains(line, "Kernel needs AppArmor") { // this host's kernel may have no AppArmor
			t.Errorf("apparmor_parser printed %s", line)
		}
	}
}
