// SPDX-License-Identifier: Apache-2.0

//go:build integration

package schema

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const program = `package main

import "fmt"

const base = 10

type counter struct{}

func (counter) Sum(_ bool, numbers ...int) (sum int) {
	defer func() { sum += base }()
	first, sum := numbers[0], 0
all:
	for _, n := range numbers[1:] {
		sum += n
		continue all
	}
	return first + sum
}

func main() { fmt.Print(counter{}.Sum(true, 1, 2, 3)) }
`

func write(t *testing.T, files map[string]string) {
	t.Helper()
	for path, text := range files {
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSchema_RunsEachMutantAlone(t *testing.T) {
	root := t.TempDir()
	path := filepath.Join(root, "main.go")
	write(t, map[string]string{path: program, filepath.Join(root, "go.mod"): "module example\ngo 1.22\n"})
	var s Schema
	want := map[int]string{0: "16"}
	for _, m := range []struct {
		edits  []string
		prints string // empty: it needs its own build
	}{
		{[]string{"sum += n", "sum += 2 * n"}, "21"},
		{[]string{"continue all", "break all"}, "13"},
		{[]string{`import "fmt"`, `import "os"`, "fmt.Print(counter{}.Sum(true, 1, 2, 3))", `os.Stdout.WriteString("none")`}, "none"},
		{[]string{"base = 10", "base = 11"}, ""},
		{[]string{"_ bool", "_ any"}, ""},
		{[]string{"func main", "func (counter) String() string { return `` }\nfunc main"}, ""},
	} {
		number, err := s.Add(map[string]string{path: strings.NewReplacer(m.edits...).Replace(program)})
		if err != nil || (number == 0) != (m.prints == "") {
			t.Fatalf("%q has the number %d: %v", m.edits, number, err)
		}
		if number != 0 {
			want[number] = m.prints
		}
	}
	write(t, s.Files(root, "example"))
	build := exec.CommandContext(t.Context(), "go", "build", "-C", root, "-buildvcs=false", "-o", "program")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for number, prints := range want {
		cmd := exec.CommandContext(t.Context(), filepath.Join(root, "program"))
		cmd.Env = []string{Env(number)}
		if out, err := cmd.Output(); err != nil || string(out) != prints {
			t.Errorf("mutant %d prints %q, want %q: %v", number, out, prints, err)
		}
	}
}
