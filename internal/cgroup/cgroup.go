// SPDX-License-Identifier: Apache-2.0

// Package cgroup reads the limits of a process's cgroup (version 2). cleatd sizes its memory
// by them, and cleatctl doctor checks them.
package cgroup

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// MemoryLimit returns the lowest memory limit of a process's cgroup and its parents, or zero
// if there is none. root contains proc and sys, and process is a process ID or "self".
func MemoryLimit(root, process string) (lowest int64) {
	own, _ := os.ReadFile(filepath.Join(root, "proc", process, "cgroup")) // missing without cgroups
	for line := range strings.Lines(string(own)) {
		path, unified := strings.CutPrefix(strings.TrimSpace(line), "0::")
		if !unified {
			continue
		}
		for {
			for _, limit := range []string{"memory.max", "memory.high"} { // above the second, the kernel throttles the group
				text, _ := os.ReadFile(filepath.Join(root, "sys/fs/cgroup", path, limit)) // missing in the root group
				if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil && n > 0 && (lowest == 0 || n < lowest) {
					lowest = n
				}
			}
			if path == "/" || path == "." || path == "" {
				break
			}
			path = filepath.Dir(path)
		}
	}
	return lowest
}
