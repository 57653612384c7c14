// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestRebootUnit_RunsOnlyIfTheSystemAsks(t *testing.T) {
	unit, err := os.ReadFile(filepath.Join(unitsDir, "cleatctl-reboot.service"))
	if err != nil {
		t.Fatal(err)
	}
	condition := regexp.MustCompile(`(?m)^ExecCondition=/bin/sh -c '([^'$%\\]*)'$`).FindSubmatch(unit)
	if condition == nil {
		t.Fatalf("no condition that systemd passes on as it is:\n%s", unit)
	}
	for name, c := range map[string]struct {
		file, dnf string
		code      int // 1 skips the service, and 255 would fail it
	}{
		"Debian asks":         {file: "reboot-required"},
		"SUSE asks":           {file: "reboot-needed"},
		"dnf asks":            {dnf: "echo Reboot is required to fully utilize these updates.; exit 1"},
		"dnf does not ask":    {dnf: "echo Reboot should not be necessary.", code: 1},
		"dnf lacks a plugin":  {dnf: "echo No such command: needs-restarting.; exit 1", code: 1},
		"Debian does not ask": {code: 1},
	} {
		dir := t.TempDir()
		grep, err := exec.LookPath("grep")
		if err == nil {
			err = os.Symlink(grep, filepath.Join(dir, "grep"))
		}
		if err == nil && c.file != "" {
			err = os.WriteFile(filepath.Join(dir, c.file), nil, 0o600)
		}
		if err == nil && c.dnf != "" {
			err = os.WriteFile(filepath.Join(dir, "dnf"), []byte("#!/bin/sh\n"+c.dnf+"\n"), 0o700)
		}
		if err != nil {
			t.Fatal(err)
		}
		sh := exec.Command("/bin/sh", "-c", strings.ReplaceAll(string(condition[1]), "/run", dir))
		sh.Env = []string{"PATH=" + dir}
		out, _ := sh.CombinedOutput() // the exit code is checked
		if code := sh.ProcessState.ExitCode(); code != c.code {
			t.Errorf("%s: exit code %d: %s", name, code, out)
		}
	}
}
