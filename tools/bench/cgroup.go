// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Each member runs in a cgroup of its own where bench may create one. The cgroup sets no
// limit. It counts the page cache that the member fills, which no figure of a process does.

const cgroupPrefix = "cleat-bench-"

// A cgroup is a directory in the hierarchy that has the memory controller.
type cgroup struct {
	dir string
	v1  bool
}

// newCgroup creates a cgroup below that of this process. In cgroup v2 only the root has
// both processes and children with controllers, so there it may be a sibling.
func newCgroup() (cgroup, error) {
	own, err := cgroupOf(os.Getpid())
	if err != nil {
		return cgroup{}, err
	}
	parent := own.dir
	if controllers, _ := os.ReadFile(filepath.Join(parent, "cgroup.subtree_control")); !own.v1 && !strings.Contains(string(controllers), "memory") {
		parent = filepath.Dir(parent)
	}
	dir, err := os.MkdirTemp(parent, cgroupPrefix)
	if err != nil {
		return cgroup{}, err
	}
	created := cgroup{dir, own.v1}
	if _, err := created.workingSet(); err != nil {
		created.remove()
		return cgroup{}, err
	}
	return created, nil
}

func cgroupOf(pid int) (cgroup, error) {
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil {
		return cgroup{}, err
	}
	return parseCgroup(string(raw))
}

// parseCgroup prefers v1: a machine that mounts both has the memory controller there.
func parseCgroup(lines string) (cgroup, error) {
	for line := range strings.Lines(lines) {
		if _, path, found := strings.Cut(strings.TrimSpace(line), ":memory:"); found {
			return cgroup{filepath.Join("/sys/fs/cgroup/memory", path), true}, nil
		}
	}
	for line := range strings.Lines(lines) {
		if path, found := strings.CutPrefix(strings.TrimSpace(line), "0::"); found {
			return cgroup{filepath.Join("/sys/fs/cgroup", path), false}, nil
		}
	}
	return cgroup{}, errors.New("no cgroup has the memory controller")
}

// add moves a process into the cgroup. Its existing pages stay charged to its old cgroup.
func (c cgroup) add(pid int) error {
	return os.WriteFile(filepath.Join(c.dir, "cgroup.procs"), []byte(strconv.Itoa(pid)), 0o644)
}

// workingSet returns the usage less the inactive file pages, as the kubelet computes it.
func (c cgroup) workingSet() (int64, error) {
	usageFile, inactiveLine := "memory.current", "inactive_file"
	if c.v1 {
		usageFile, inactiveLine = "memory.usage_in_bytes", "total_inactive_file"
	}
	raw, err := os.ReadFile(filepath.Join(c.dir, usageFile))
	if err != nil {
		return 0, err
	}
	used, err := strconv.ParseInt(strings.TrimSpace(string(raw)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("%s: %w", usageFile, err)
	}
	raw, err = os.ReadFile(filepath.Join(c.dir, "memory.stat"))
	if err != nil {
		return 0, err
	}
	inactive, err := parseLine(raw, inactiveLine)
	return max(used-inactive, 0), err
}

func (c cgroup) remove() {
	_ = os.Remove(c.dir) // An empty cgroup that remains does no harm.
}

// workingSet returns 0 for a process that is in no cgroup of bench.
func workingSet(pid int) (int64, error) {
	c, err := cgroupOf(pid)
	if err != nil || !strings.HasPrefix(filepath.Base(c.dir), cgroupPrefix) {
		return 0, nil
	}
	return c.workingSet()
}
