// SPDX-License-Identifier: Apache-2.0

package process

import (
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/internal/cgroup"
)

// This file finds out how much memory the process may use, sizes the store's caches
// by it, and tunes the garbage collector. Package daemon passes the limit on to packages api
// and agent, and the sizes to kv.

// MemoryLimit returns how much memory the process may use, and the soft limit for Go's garbage
// collector. root contains proc and sys.
//
// In this order it takes the setting, GOMEMLIMIT, 90 % of the cgroup's limit (the rest is for
// the program's code and the kernel's buffers), or half of the machine's memory. The last is no
// limit for the garbage collector, because the machine may run other programs. A cgroup's limit
// above the machine's memory is ignored.
func MemoryLimit(setting, goMemLimit int64, root string, log *slog.Logger) (limit, collector int64) {
	if setting > 0 {
		return setting, setting
	}
	if goMemLimit != math.MaxInt64 {
		return goMemLimit, goMemLimit
	}
	machine := machineMemory(root)
	if group := cgroup.MemoryLimit(root, "self"); group > 0 && (group <= machine || machine == 0) {
		limit = group / 10 * 9
		log.Info("memory limited by the cgroup", "group", group, "limit", limit)
		return limit, limit
	}
	return machine / 2, math.MaxInt64
}

// machineMemory returns the machine's memory, zero if it is unknown.
func machineMemory(root string) int64 {
	text, _ := os.ReadFile(filepath.Join(root, "proc/meminfo"))
	for line := range strings.Lines(string(text)) {
		fields := strings.Fields(line)
		if len(fields) > 1 && fields[0] == "MemTotal:" {
			kb, _ := strconv.ParseInt(fields[1], 10, 64) // zero on an error
			return kb << 10
		}
	}
	return 0
}
