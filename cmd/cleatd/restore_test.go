// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// A restore can be interrupted even while it reads a large file.
func TestRestore_EndsWithASignal(t *testing.T) {
	path := filepath.Join(t.TempDir(), "large.db")
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := file.NewWriter(f).Close(); err != nil {
		t.Fatal(err)
	}
	if err := f.Truncate(32<<30 + 32); err != nil { // a hole, and a checksum that takes longer than any test machine needs to send a signal
		t.Fatal(err)
	}
	// A shell starts its background jobs with SIGINT ignored, and they pass that on. A
	// process that handles the signal does not.
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, syscall.SIGINT)
	defer signal.Stop(interrupts)
	data := filepath.Join(t.TempDir(), "data")
	for _, end := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT} {
		// Only root sees the open files of a process that has disabled core dumps.
		p := launch(t, []string{"GOTRACEBACK=crash"}, os.Args[0], "restore", path, "--data-dir", data)
		testprocess.Eventually(t, "the restore opens the file", func() error {
			if p.HasExited() {
				t.Fatal("it exited by itself")
			}
			if !slices.Contains(p.files(), path) {
				return errors.New("it has not")
			}
			return nil
		})
		if code := p.end(end); code != -1 || p.cmd.ProcessState.Sys().(syscall.WaitStatus).Signal() != end {
			t.Errorf("%v: code %d and %q", end, code, p.String())
		}
	}
	if _, err := os.Stat(data); !os.IsNotExist(err) {
		t.Errorf("something was written: %v", err)
	}
}

// files returns the process's open files.
func (p *process) files() (names []string) {
	dir := fmt.Sprintf("/proc/%d/fd", p.PID())
	entries, _ := os.ReadDir(dir) // it may be gone
	for _, e := range entries {
		name, _ := os.Readlink(filepath.Join(dir, e.Name())) // closed meanwhile
		names = append(names, name)
	}
	return names
}

func TestRestore_ReportsProgress(t *testing.T) {
	dir := t.TempDir()
	p := start(t, dir, nil).ready()
	c := p.client()
	for i := range 100 {
		if _, err := c.Put(limited(t), fmt.Sprint("key", i), strings.Repeat("x", 10_000)); err != nil {
			t.Fatal(err)
		}
	}
	r, err := c.Snapshot(limited(t))
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	pages, err := io.ReadAll(r)
	path := filepath.Join(dir, "backup.db")
	if err := errors.Join(err, os.WriteFile(path, pages, 0o600)); err != nil {
		t.Fatal(err)
	}
	reading, writing, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(limited(t), os.Args[0], "restore", path, "--progress-fd=3", "--json", "--data-dir", filepath.Join(dir, "new"))
	cmd.Env, cmd.ExtraFiles = append(os.Environ(), "CLEAT_TEST_MAIN=1"), []*os.File{writing}
	out, err := cmd.Output()
	if err := errors.Join(err, writing.Close()); err != nil {
		t.Fatal(err)
	}
	output, err := io.ReadAll(reading)
	if err := errors.Join(err, reading.Close()); err != nil {
		t.Fatal(err)
	}
	total := fmt.Sprint(3 * len(pages))
	for line := range strings.Lines(string(output)) {
		if line == "0 0\n" {
			continue // the file is not open yet
		}
		if words := strings.Fields(line); len(words) != 2 || words[1] != total {
			t.Errorf("progress %q, want a total of %s", line, total)
		}
	}
	if len(output) == 0 || !strings.Contains(string(out), `"changes":100,`) {
		t.Errorf("progress %q, output %q", output, out)
	}
}
