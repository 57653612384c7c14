// SPDX-License-Identifier: Apache-2.0

//go:build integration

package lab

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// memoryCgroup is a cgroup with the limit that MemoryMax= sets, and without swap.
// Machines cannot test that setting: their systemd uses cgroup v2, and a host may have its
// memory controller in v1.
type memoryCgroup struct {
	t      *testing.T
	dir    string
	events string // the file with the line oom_kill
}

// newMemoryCgroup creates a cgroup, which the end of the test removes.
func newMemoryCgroup(t *testing.T, name string, limit int) *memoryCgroup {
	t.Helper()
	parent, v1, err := memoryCgroupParent()
	if err != nil {
		t.Fatal(err)
	}
	g := &memoryCgroup{t: t, dir: filepath.Join(parent, namePrefix+"-"+name), events: "memory.events"}
	limitFile, swapFile, swap := "memory.max", "memory.swap.max", 0
	if v1 {
		g.events, limitFile, swapFile, swap = "memory.oom_control", "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", limit
	} else if err := os.WriteFile(filepath.Join(parent, "cgroup.subtree_control"), []byte("+memory"), 0); err != nil {
		t.Fatalf("enable the memory controller: %v", err)
	}
	if err := os.Mkdir(g.dir, 0o755); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := removeCgroup(g.dir); err != nil {
			t.Error(err)
		}
	})
	if err := g.set(limitFile, limit); err != nil {
		t.Fatal(err)
	}
	if err := g.set(swapFile, swap); err != nil && !errors.Is(err, fs.ErrNotExist) { // the kernel may not count swap
		t.Fatal(err)
	}
	return g
}

// memoryCgroupParent returns where memory cgroups are created. In v1 that is this process's
// own cgroup. In v2 it is the root, because no other cgroup with processes may limit its children.
func memoryCgroupParent() (dir string, v1 bool, err error) {
	own, err := os.ReadFile("/proc/self/cgroup")
	if err != nil {
		return "", false, err
	}
	for line := range strings.Lines(string(own)) {
		if _, path, found := strings.Cut(strings.TrimSpace(line), ":memory:"); found {
			return filepath.Join("/sys/fs/cgroup/memory", path), true, nil
		}
	}
	roots, err := cgroupRoots()
	if err != nil {
		return "", false, err
	}
	return roots[0], false, nil
}

func (g *memoryCgroup) set(file string, value int) error {
	path := filepath.Join(g.dir, file)
	if _, err := os.Stat(path); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strconv.Itoa(value)), 0)
}

// command returns a command that runs in the cgroup from its first instruction on.
func (g *memoryCgroup) command(args ...string) *exec.Cmd {
	return exec.Command("sh", append([]string{"-ec", `echo $$ >"$0/cgroup.procs"; exec "$@"`, g.dir}, args...)...)
}

// processesIn returns the IDs of a cgroup's processes.
func processesIn(dir string) (pids []int) {
	text, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs")) // a removed cgroup has none
	for field := range strings.FieldsSeq(string(text)) {
		if pid, err := strconv.Atoi(field); err == nil && pid > 0 { // zero is one of another namespace
			pids = append(pids, pid)
		}
	}
	return pids
}

// kills returns how many processes the kernel has killed for exceeding the limit.
func (g *memoryCgroup) kills() int {
	g.t.Helper()
	n, err := numberInFile(filepath.Join(g.dir, g.events), "oom_kill")
	if err != nil {
		g.t.Fatal(err)
	}
	return n
}

// numberInFile returns the number on the line that begins with a name.
func numberInFile(path, name string) (int, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	return numberOnLine(string(text), name)
}

func numberOnLine(text, name string) (int, error) {
	for line := range strings.Lines(text) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == name {
			n, err := strconv.ParseFloat(f[1], 64)
			return int(n), err
		}
	}
	return 0, fmt.Errorf("no line begins with %s", name)
}
