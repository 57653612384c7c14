// SPDX-License-Identifier: Apache-2.0

// Package cgroup reads the limits of a process's cgroup, in version 1 or 2. cleatd sizes its
// memory by them, and cleatctl doctor checks them.
package cgroup

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// unlimited is below the value with which version 1 reports no limit. That value is the
// largest int64, rounded down to the page size.
const unlimited = 1 << 62

// MemoryLimit returns the lowest memory limit of a process's cgroup and its parents, or zero
// if there is none. root contains proc and sys, and process is a process ID or "self".
func MemoryLimit(root, process string) int64 {
	own, _ := os.ReadFile(filepath.Join(root, "proc", process, "cgroup")) // missing without cgroups
	mount := filepath.Join(root, "sys/fs/cgroup")
	lowest := int64(unlimited)
	for line := range strings.Lines(string(own)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":") // the line is ID:controllers:path
		controllers, path, _ := strings.Cut(line, ":")
		switch {
		case controllers == "": // above memory.high, the kernel throttles the group
			lowest = min(lowest, lowestLimit(mount, path, "memory.max"), lowestLimit(mount, path, "memory.high"))
		case slices.Contains(strings.Split(controllers, ","), "memory"):
			lowest = min(lowest, lowestLimit(filepath.Join(mount, "memory"), path, "memory.limit_in_bytes"))
		}
	}
	if lowest == unlimited {
		return 0
	}
	return lowest
}

// lowestLimit returns the lowest number in a file of a cgroup and its parents.
//
// A container without a cgroup namespace sees the host's path, but has only its own cgroup
// mounted. The first elements of the path are then missing below the mount, and are skipped.
func lowestLimit(mount, path, file string) int64 {
	path = strings.TrimPrefix(filepath.Clean("/"+path), "/")
	for path != "" {
		if _, err := os.Stat(filepath.Join(mount, path)); err == nil {
			break
		}
		_, path, _ = strings.Cut(path, "/")
	}
	lowest := int64(unlimited)
	for path = "/" + path; ; path = filepath.Dir(path) {
		text, _ := os.ReadFile(filepath.Join(mount, path, file)) // missing in the root group of version 2
		if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && n > 0 {
			lowest = min(lowest, n)
		}
		if path == "/" {
			return lowest
		}
	}
}
