// SPDX-License-Identifier: Apache-2.0

package main

import (
	"strings"
	"testing"
)

func TestFlags_PartialRunsDoNotReplacePublishedResults(t *testing.T) {
	for args, want := range map[string]string{
		"": "docs/bench", "-quick": ".build/bench", "-run=put": ".build/bench", "-contender=etcd": ".build/bench",
		"-record": "docs/bench/record", "-record -objects=100": ".build/bench/record", "-kubernetes -pods=100": ".build/bench/kubernetes",
		"-record -seconds=1": ".build/bench/record", "-kubernetes -seconds=60": ".build/bench/kubernetes",
		"-publish=x": "docs/bench", "-kubernetes -publish=x": "docs/bench/kubernetes",
		"-wide": "docs/bench/wide", "-wide -run=JSON": ".build/bench/wide", "-wide -quick": ".build/bench/wide",
		"-rounds=5": "docs/bench", "-kubernetes": "docs/bench/kubernetes", "-kubernetes -nodes=100": ".build/bench/kubernetes",
	} {
		s, err := parse(strings.Fields(args))
		if err != nil || s.tablesDir != want {
			t.Errorf("%q writes to %q (%v), want %q", args, s.tablesDir, err, want)
		}
	}
	if s, err := parse([]string{"-quick", "-run", "^(put|get lin)"}); err != nil || s.args != `-quick -run "^(put|get lin)"` {
		t.Errorf("the command line is %s (%v)", s.args, err)
	}
	for _, bad := range []string{"-rounds=0", "-pods=0", "-objects=0", "-record -kubernetes", "-wide -record", "-wide -contender=etcd", "-seconds=-1", "-run=(", "-contender=("} {
		if _, err := parse(strings.Fields(bad)); err == nil {
			t.Errorf("%s was accepted", bad)
		}
	}
}
