// SPDX-License-Identifier: Apache-2.0

//go:build integration

package simulation

import (
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/simulation/internal/overlay"
)

// output runs a command and returns its standard output. The go command reports its
// downloads on standard error.
func output(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	var stderr strings.Builder
	cmd.Stderr = &stderr
	text, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, text, &stderr)
	}
	return strings.TrimSpace(string(text))
}

func moduleRoot(t *testing.T) string {
	t.Helper()
	root, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	return root
}

// goCommand returns a command of go for the patched standard library. Changed files of
// the module are given by their paths and content.
func goCommand(t *testing.T, changed map[string]string, verb string, args ...string) *exec.Cmd {
	t.Helper()
	// Go refuses an overlay in the module cache, where it keeps a toolchain that it has downloaded.
	goroot := filepath.Join(t.TempDir(), "go")
	if err := os.Symlink(output(t, exec.Command("go", "env", "GOROOT")), goroot); err != nil {
		t.Fatal(err)
	}
	files, err := overlay.Files(goroot, moduleRoot(t))
	if errors.Is(err, overlay.ErrVersion) && os.Getenv("CLEAT_REQUIRE_SIMULATOR") == "" {
		t.Skip(err)
	}
	if err != nil {
		t.Fatal(err)
	}
	dependOnSources(t)
	maps.Copy(files, changed)
	list, err := overlay.Write(t.TempDir(), files)
	if err != nil {
		t.Fatal(err)
	}
	flags := []string{verb, "-buildvcs=false", "-trimpath", "-tags", "faketime,nobadger,nomysql,nopgx,nobbolt", "-ldflags", "-w", "-overlay", list}
	cmd := exec.Command(filepath.Join(goroot, "bin", "go"), slices.Concat(flags, args)...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOROOT="+goroot, "GOTOOLCHAIN=local")
	return cmd
}

// dependOnSources tells the cache of go test about the simulator's files. The cache sees
// what a test reads, but not what its child processes do.
func dependOnSources(t *testing.T) {
	t.Helper()
	dirs := output(t, exec.Command("go", "list", "-buildvcs=false", "-deps", "-f", "{{if and .Module .Module.Main}}{{.Dir}}{{end}}", "./internal/simulator"))
	for dir := range strings.Lines(dirs) {
		if _, err := os.ReadDir(strings.TrimSpace(dir)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := os.Stat(filepath.Join(moduleRoot(t), "go.mod")); err != nil {
		t.Fatal(err)
	}
}

// build builds the simulator.
func build(t *testing.T, changed map[string]string, flags ...string) *simulator {
	t.Helper()
	s := &simulator{path: filepath.Join(t.TempDir(), "simulator"), with: *with}
	output(t, goCommand(t, changed, "build", append(flags, "-o", s.path, "./internal/simulator")...))
	return s
}

// patched returns the files that a patch changes, and leaves the module as it is.
func patched(t *testing.T, patch string) map[string]string {
	t.Helper()
	if patch == "" {
		return nil
	}
	root, dir := moduleRoot(t), t.TempDir()
	git := func(args ...string) string {
		cmd := exec.Command("git", append(args, filepath.Join(root, "test", "mutants", patch+".patch"))...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "GIT_CEILING_DIRECTORIES="+filepath.Dir(dir))
		return output(t, cmd)
	}
	var names []string
	for line := range strings.Lines(git("apply", "--numstat")) {
		name := strings.Fields(line)[2]
		names = append(names, name)
		output(t, exec.Command("install", "-D", "-m", "600", filepath.Join(root, name), filepath.Join(dir, name)))
	}
	git("apply")
	changed := map[string]string{}
	for _, name := range names {
		text, err := os.ReadFile(filepath.Join(dir, name))
		if err != nil {
			t.Fatal(err)
		}
		changed[filepath.Join(root, name)] = string(text)
	}
	return changed
}
