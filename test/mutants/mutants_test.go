// SPDX-License-Identifier: Apache-2.0

package mutants

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const root = "../.."

var (
	headerLine  = regexp.MustCompile(`^([A-Z][a-z]+): \S`)
	patchedFile = regexp.MustCompile(`(?m)^--- a/(.+)$`)
)

func TestPatches_HaveAHeaderAndApply(t *testing.T) {
	paths, err := filepath.Glob("*/*.patch")
	if err != nil || len(paths) == 0 {
		t.Fatalf("found no patches: %v", err)
	}
	for _, path := range paths {
		t.Run(path, func(t *testing.T) {
			text, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			header, diff, _ := strings.Cut(string(text), "\n\n")
			required := []string{"Breaks", "Effect", "Focus"}
			switch filepath.Dir(path) {
			case "fixes":
				required = append(required, "Reverses")
			case "programs":
				required = []string{"Breaks", "Effect", "Test"}
			}
			checkHeader(t, header, required)
			checkDiff(t, diff)
		})
	}
}

func checkHeader(t *testing.T, header string, required []string) {
	t.Helper()
	found := map[string]bool{}
	for line := range strings.Lines(header) {
		m := headerLine.FindStringSubmatch(line)
		if m == nil {
			t.Fatalf("the header has the line %q, want NAME: TEXT", line)
		}
		found[m[1]] = true
	}
	for _, name := range required {
		if !found[name] {
			t.Errorf("the header lacks %s", name)
		}
	}
}

func checkDiff(t *testing.T, diff string) {
	t.Helper()
	for _, m := range patchedFile.FindAllStringSubmatch(diff, -1) {
		if strings.HasPrefix(m[1], "test/") || strings.HasSuffix(m[1], "_test.go") {
			t.Errorf("%s is no product file", m[1])
		}
		// The test cache sees the files that a test opens, but not those that git opens.
		if _, err := os.ReadFile(filepath.Join(root, m[1])); err != nil {
			t.Error(err)
		}
	}
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("git is not installed")
	}
	cmd := exec.CommandContext(t.Context(), "git", "apply", "--check")
	cmd.Dir, cmd.Stdin = root, strings.NewReader(diff)
	// Inside a repository with another root, git would skip the files and succeed.
	cmd.Env = append(os.Environ(), "GIT_DIR="+os.DevNull)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("the patch does not apply: %v\n%s", err, out)
	}
}
