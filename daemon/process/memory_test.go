// SPDX-License-Identifier: Apache-2.0

package process

import (
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"testing"
)

func TestMemoryLimit_Precedence(t *testing.T) {
	machine := map[string]string{"proc/meminfo": "MemTotal:  8 kB\nMemFree: 4 kB\n"}
	group := map[string]string{
		"proc/meminfo":                           "MemTotal:  8 kB\n",
		"proc/self/cgroup":                       "0::/system/cleat\n",
		"sys/fs/cgroup/system/cleat/memory.max":  "max\n",
		"sys/fs/cgroup/system/memory.max":        "1000\n",
		"sys/fs/cgroup/system/other/memory.max":  "10\n",
		"sys/fs/cgroup/unrelated/cleat/memory.a": "5\n",
	}
	high := maps.Clone(group)
	high["sys/fs/cgroup/system/cleat/memory.high"] = "max\n"
	high["sys/fs/cgroup/system/memory.high"] = "500\n"
	above := maps.Clone(group)
	above["sys/fs/cgroup/system/memory.max"] = "100000\n"
	for name, c := range map[string]struct {
		setting, environment int64
		files                map[string]string
		want, limit          int64
	}{
		"the setting overrides everything": {7, 5, group, 7, 7},
		"GOMEMLIMIT overrides the cgroup":  {0, 5, group, 5, 5},
		"a cgroup around the process's":    {0, math.MaxInt64, group, 900, 900},
		"the lower limit of MemoryHigh=":   {0, math.MaxInt64, high, 450, 450},
		"a limit above the machine's":      {0, math.MaxInt64, above, 4 << 10, math.MaxInt64},
		"half of the machine":              {0, math.MaxInt64, machine, 4 << 10, math.MaxInt64},
		"no limit is known":                {0, math.MaxInt64, nil, 0, math.MaxInt64},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for path, content := range c.files {
				path = filepath.Join(root, path)
				if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			if got, limit := MemoryLimit(c.setting, c.environment, root, slog.New(slog.DiscardHandler)); got != c.want || limit != c.limit {
				t.Errorf("memory %d, the collector's limit %d; want %d and %d", got, limit, c.want, c.limit)
			}
		})
	}
}
