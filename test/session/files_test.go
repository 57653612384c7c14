// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
)

// The scripts share a member, and each uses a prefix of its own. The context "other" is a
// second cluster, which only clusters.txtar uses.
func TestFiles_Scripts(t *testing.T) {
	t.Parallel()
	path, m, user := program(t, cleatctl), startCleatd(t), remoteMachine{t.TempDir()}
	user.must(t, startWithCA(t).createToken(t, "--client alice")+" --context other")
	testscript.Run(t, testscript.Params{
		Dir:                 "testdata/files",
		RequireExplicitExec: true,
		Setup: func(env *testscript.Env) error {
			env.Setenv("XDG_CONFIG_HOME", user.config)
			env.Setenv("CLEATCTL_SOCKET", m.Socket())
			env.Setenv("PATH", filepath.Dir(path)+":"+os.Getenv("PATH"))
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){"capture": captureGroup},
	})
}

func TestApply_PrintsValuesToATerminalUnlessInCI(t *testing.T) {
	t.Parallel()
	m := startCleatd(t)
	for ci, isShown := range map[string]bool{"": true, "true": false} {
		screen := openTerminal(t)
		command := exec.Command(program(t, cleatctl), "--socket="+m.Socket(), "apply", "-", "--prefix", "/ci="+ci+"/")
		command.Stdin, command.Stdout = strings.NewReader("a: value\n"), screen.input
		command.Env = append(os.Environ(), "CI="+ci)
		if err := errors.Join(command.Run(), screen.input.Close()); err != nil {
			t.Fatal(err)
		}
		if text, _ := io.ReadAll(screen); strings.Contains(string(text), "+ value") != isShown { // it fails after the last byte
			t.Errorf("with CI=%s the terminal shows %q", ci, text)
		}
	}
}

// BenchmarkFiles runs the commands on 100,000 keys with values of 100 bytes.
func BenchmarkFiles(b *testing.B) {
	m, file := startCleatd(b), filepath.Join(b.TempDir(), "keys.yaml")
	text := []byte("keys:\n")
	for i := range 100_000 {
		text = fmt.Appendf(text, "  %d/%d: v%099d\n", i/100, i, i)
	}
	if err := os.WriteFile(file, text, 0o600); err != nil {
		b.Fatal(err)
	}
	m.must(b, "apply --prefix /app/ "+file)
	for _, c := range []struct{ name, line string }{
		{"export", "export /app/"},
		{"export-tree", "export /app/ --out NEW"},
		{"diff-equal-file", "diff --prefix /app/ " + file},
		{"diff-all-added", "diff /app/ --at 1"},
		{"apply-all-added", "apply --prefix NEW " + file},
	} {
		b.Run(c.name, func(b *testing.B) {
			for b.Loop() {
				m.must(b, strings.Replace(c.line, " NEW", " "+b.TempDir()+"/", 1))
			}
		})
	}
}
