// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// memoryLimit returns how much memory the member may use, and sets the soft
// limit of Go's garbage collector. In this order it takes the setting,
// GOMEMLIMIT (which Go has read), 90 % of the control group's limit (the rest is
// for memory outside of Go's heap, such as the cache of records), or half of the
// machine's memory. The last is no limit for the garbage collector, because the
// machine may run other programs.
func (d *Daemon) memoryLimit(setting int64) int64 {
	setGoLimit := debug.SetMemoryLimit
	if d.probe != nil { // all simulated machines share one runtime
		setGoLimit = func(int64) int64 { return d.goMemLimit }
	}
	return memoryLimitIn(setting, d.goMemLimit, "/", setGoLimit, d.log)
}

func memoryLimitIn(setting, goMemLimit int64, root string, setGoLimit func(int64) int64, log *slog.Logger) int64 {
	if setting > 0 {
		setGoLimit(setting)
		return setting
	}
	setGoLimit(goMemLimit) // a reload may have removed the setting
	if goMemLimit != math.MaxInt64 {
		return goMemLimit
	}
	if group := cgroupMemory(root); group > 0 {
		limit := group / 10 * 9
		setGoLimit(limit)
		log.Info("memory limited by the control group", "group", group, "limit", limit)
		return limit
	}
	return machineMemory(root) / 2
}

// cacheBytes returns the size to which the cache of the store's files may grow. It
// grows with the data that is read.
func cacheBytes(memory int64) int64 { return min(max(memory/32, 96<<20), 1<<30) }

// recordCacheBytes returns the size to which the cache of records may grow. It
// grows with the keys that are written, or read one by one.
func recordCacheBytes(memory int64) int64 { return min(memory/16, 4<<30) }

// cgroupMemory returns the lowest memory limit of this process's control group
// and its parents, zero if there is none.
func cgroupMemory(root string) int64 {
	own, _ := os.ReadFile(filepath.Join(root, "proc/self/cgroup")) // missing without control groups
	lowest := int64(0)
	for line := range strings.Lines(string(own)) {
		path, unified := strings.CutPrefix(strings.TrimSpace(line), "0::")
		if !unified {
			continue
		}
		for {
			for _, limit := range []string{"memory.max", "memory.high"} { // above the second the kernel slows the group down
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

// DisableCoreDumps keeps private keys in this process's memory out of core
// dumps, and from other processes of the same user. It covers the whole process,
// because Go copies data as it likes and single pages (MADV_DONTDUMP) would not
// be enough. GOTRACEBACK=crash, without which Go makes no core dump, keeps them
// enabled.
func DisableCoreDumps() error {
	if os.Getenv("GOTRACEBACK") == "crash" {
		return nil
	}
	if err := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0); err != nil {
		return fmt.Errorf("prctl PR_SET_DUMPABLE: %w", err)
	}
	return nil
}
