// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestParseCgroup(t *testing.T) {
	for lines, want := range map[string]cgroup{
		"0::/user.slice/a.scope\n":         {"/sys/fs/cgroup/user.slice/a.scope", false},
		"5:cpu:/\n4:memory:/a/b\n0::/c\n":  {"/sys/fs/cgroup/memory/a/b", true},
		"0::/c\n4:memory:/\n1:cpuset:/d\n": {"/sys/fs/cgroup/memory", true},
		"5:cpu:/\n":                        {},
	} {
		if got, err := parseCgroup(lines); got != want || (err != nil) != (want == cgroup{}) {
			t.Errorf("%q: %+v, %v; want %+v", lines, got, err, want)
		}
	}
}

func TestCgroup_WorkingSetExcludesInactiveFilePages(t *testing.T) {
	dir := t.TempDir()
	for name, content := range map[string]string{
		"memory.current": "1000\n", "memory.usage_in_bytes": "2000\n",
		"memory.stat": "active_file 7\ninactive_file 300\ntotal_inactive_file 400\n",
	} {
		if err := writeFile(dir, name, content); err != nil {
			t.Fatal(err)
		}
	}
	for c, want := range map[cgroup]int64{{dir, false}: 700, {dir, true}: 1600} {
		if got, err := c.workingSet(); got != want || err != nil {
			t.Errorf("%+v: %d, %v; want %d", c, got, err, want)
		}
	}
}

func TestReport_SaysWhyItHasNoWorkingSet(t *testing.T) {
	r := sampleReport()
	r.NoCgroup = "permission denied"
	for _, rendered := range []string{r.text(), r.markdown()} {
		if !strings.Contains(rendered, "could not create a cgroup (permission denied)") {
			t.Errorf("the reason is missing:\n%s", rendered)
		}
	}
}
