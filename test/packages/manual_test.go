// SPDX-License-Identifier: Apache-2.0

//go:build integration

package packages

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func gunzip(t *testing.T, path string) string {
	t.Helper()
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	if !z.ModTime.IsZero() || z.Name != "" {
		t.Errorf("%s has a time or a name in its gzip header, so builds differ", path)
	}
	text, err := io.ReadAll(z)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// manualPages unpacks the manual pages and returns their paths.
func manualPages(t *testing.T) (paths []string) {
	t.Helper()
	root, plain := unpackedDeb(t), t.TempDir()
	found, err := filepath.Glob(filepath.Join(root, "usr/share/man/man?/*.gz"))
	if err != nil || len(found) < 40 {
		t.Fatalf("%d pages, %v", len(found), err)
	}
	for _, path := range found {
		page := filepath.Join(plain, strings.TrimSuffix(filepath.Base(path), ".gz"))
		if err := os.WriteFile(page, []byte(gunzip(t, path)), 0o600); err != nil {
			t.Fatal(err)
		}
		paths = append(paths, page)
	}
	return paths
}

func TestManual_PassesMandoc(t *testing.T) {
	needProgram(t, "mandoc", "mandoc")
	needProgram(t, "groff", "groff")
	for _, path := range manualPages(t) {
		// -Wwarning leaves out remarks on style and links to other packages' pages.
		var out bytes.Buffer
		lint := exec.Command("mandoc", "-Tlint", "-Wwarning", path)
		lint.Stdout, lint.Stderr = &out, &out
		if err := lint.Run(); err != nil || out.Len() > 0 {
			t.Errorf("mandoc: %v\n%s", err, &out)
		}
		out.Reset()
		read := exec.Command("groff", "-man", "-ww", "-K", "utf8", "-T", "utf8", "-z", path)
		read.Stdout, read.Stderr = &out, &out
		if err := read.Run(); err != nil || out.Len() > 0 {
			t.Errorf("groff: %v\n%s", err, &out)
		}
	}
}

func TestCompletion_ParsesInEachShell(t *testing.T) {
	root := unpackedDeb(t)
	runCommand(t, "bash", "-n", filepath.Join(root, "usr/share/bash-completion/completions/cleatctl"))
	runCommand(t, "bash", "-n", filepath.Join(root, "usr/share/bash-completion/completions/cleatd"))
	completions, _ := runCommand(t, "bash", "-c", `
		PATH=$1/usr/bin:$PATH
		. "$1/usr/share/bash-completion/completions/cleatctl"
		COMP_WORDS=(cleatctl member a) COMP_CWORD=2
		_cleatctl
		echo "${COMPREPLY[@]}"`, "-", root)
	if strings.TrimSpace(completions) != "add" {
		t.Errorf("bash completes member a to %q", completions)
	}
}

// TestCompletion_InZsh runs zsh in a terminal, because it completes only there.
// The completed line is printed and not run.
func TestCompletion_InZsh(t *testing.T) {
	needProgram(t, "zsh", "zsh")
	needProgram(t, "script", "bsdutils")
	root := unpackedDeb(t)
	c := exec.Command("script", "--quiet", "--return", "--flush", "--command", "zsh -f -i", "/dev/null")
	c.Env = append(os.Environ(), "PATH="+root+"/usr/bin:"+os.Getenv("PATH"), "TERM=dumb", "HOME="+t.TempDir())
	c.Stdin = strings.NewReader("fpath=(" + root + "/usr/share/zsh/vendor-completions $fpath); autoload -Uz compinit; compinit -u -D; bindkey -e\n" +
		"cleatctl member upd\t\x01print -r -- GOT: \n" + // ^A moves to the start of the line
		"cleatctl member update --pe\t\x01print -r -- GOT: \n" +
		"exit\n")
	output, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	for _, want := range []string{"GOT: cleatctl member update", "GOT: cleatctl member update --peer-urls"} {
		if !regexp.MustCompile(`(?m)^` + want + ` ?\r?$`).Match(output) {
			t.Errorf("no %q in\n%s", want, output)
		}
	}
}

func TestCompletion_InFish(t *testing.T) {
	needProgram(t, "fish", "fish")
	root := unpackedDeb(t)
	for typed, want := range map[string]string{"cleatctl member upd": "update", "cleatctl snapshot sa": "save", "cleatctl get --pref": "--prefix"} {
		output, _ := runCommand(t, "fish", "--no-config", "-c",
			"source "+root+"/usr/share/fish/vendor_completions.d/cleatctl.fish; complete --do-complete '"+typed+"'")
		if word, _, _ := strings.Cut(output, "\t"); strings.TrimSpace(word) != want {
			t.Errorf("fish prints %q for %q, want %s", output, typed, want)
		}
	}
}
