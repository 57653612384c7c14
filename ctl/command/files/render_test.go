// SPDX-License-Identifier: Apache-2.0

package files

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

func TestRender_RefusesWhatCouldNotWork(t *testing.T) {
	dir := t.TempDir()
	template := filepath.Join(dir, "t")
	if err := os.WriteFile(template, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wantMisuse(t, map[string]string{
		"render " + template:                                 "render needs TEMPLATE and FILE, or --dir DIR",
		"render --dir " + dir + " " + template:               "render takes no argument",
		"render --dir " + dir + " --run true":                "--run and --dir cannot be combined",
		"render " + template + " " + template:                "is the template: name another FILE",
		"render " + template + " " + dir:                     "is not a regular file",
		"render " + template + " " + dir + "/none/f":         "create it first",
		"render " + template + " - --run true":               "need a FILE, not standard output",
		"render " + template + " " + dir + "/f --check true": "has no {}",
		"render " + template + " " + dir + "/f --mode rw":    `the mode "rw" is not an octal number`,
		"render " + template + " " + dir + "/f --owner !":    `user "!" does not exist`,
		"render " + template + " " + dir + "/f --wait 0s":    "--wait 0s is too short",
	})
	for line, want := range map[string]string{
		"render --dir " + dir:                   "has no *.toml file",
		"render " + dir + "/none " + dir + "/f": "read the template: ",
	} {
		if code, _, stderr := ctltest.Run(t, strings.Fields(line)...); code != cmdline.ExitFailed || !strings.Contains(stderr, want) {
			t.Errorf("cleatctl %s: exit code %d, %s", line, code, stderr)
		}
	}
}
