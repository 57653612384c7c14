// SPDX-License-Identifier: Apache-2.0

package cgroup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestMemoryLimit_IsTheLowestOfTheGroupAndItsParents(t *testing.T) {
	const none, limit = "9223372036854771712\n", "memory.limit_in_bytes"
	type files = map[string]string
	for name, c := range map[string]struct {
		groups string
		files  files
		want   int64
	}{
		"no cgroups":                  {"", nil, 0},
		"version 2":                   {"0::/a/b\n", files{"a/b/memory.max": "max\n", "a/memory.high": "5\n", "memory.max": "7\n"}, 5},
		"version 1 beside version 2":  {"5:cpu:/c\n4:memory:/a/b\n0::/\n", files{"memory/a/b/" + limit: "7\n", "memory/c/" + limit: "1\n"}, 7},
		"a parent in version 1":       {"4:hugetlb,memory:/a/b:c\n", files{"memory/a/b:c/" + limit: none, "memory/a/" + limit: "5\n"}, 5},
		"no limit in version 1":       {"4:memory:/a\n", files{"memory/a/" + limit: none, "memory/" + limit: none}, 0},
		"no limit with 64 KiB pages":  {"4:memory:/\n", files{"memory/" + limit: "9223372036854710272\n"}, 0},
		"a container's own mount":     {"4:memory:/docker/1f\n", files{"memory/" + limit: "5\n"}, 5},
		"a unit within a container":   {"4:memory:/docker/1f/unit\n", files{"memory/" + limit: "5\n", "memory/unit/" + limit: "3\n"}, 3},
		"a group outside a namespace": {"0::/../../a\n", files{"../memory.max": "1\n"}, 0},
	} {
		root := t.TempDir()
		write(t, filepath.Join(root, "proc/self/cgroup"), c.groups)
		for path, content := range c.files {
			write(t, filepath.Join(root, "sys/fs/cgroup", path), content)
		}
		if got := MemoryLimit(root, "self"); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(content), 0o644); err != nil {
		t.Fatal(err)
	}
}
