// SPDX-License-Identifier: Apache-2.0

//go:build integration

package export

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Debian's age decrypts the file. It reads a passphrase from a terminal only, which
// script(1) provides.
func TestExport_IsReadableByAge(t *testing.T) {
	for _, program := range []string{"age", "script"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	dir := t.TempDir()
	in, out := filepath.Join(dir, "export"), filepath.Join(dir, "key")
	if err := os.WriteFile(in, exported(t), 0o600); err != nil {
		t.Fatal(err)
	}
	command := exec.CommandContext(t.Context(), "script", "-qec", "age -d -o "+out+" "+in, "/dev/null")
	command.Stdin = strings.NewReader(passphrase + "\n")
	said, err := command.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	if got, err := os.ReadFile(out); err != nil || string(got) != text {
		t.Errorf("age read %q (%v)", got, err)
	}
}
