// SPDX-License-Identifier: Apache-2.0

//go:build integration

package simulation

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

var coverage = flag.String("coverage", "", "measure what a search covers, and write the profile to this `file`")

const module = "github.com/cleatd/cleat/"

// A long run must execute minCoverage percent of the statements in each covered
// package, with its internal packages.
var covered = []string{"raft", "internal/state", "kv", "lease", "watch", "daemon/agent/proxy"}

// A search of at least longRun must execute minCoverage percent of each package.
const (
	longRun     = 15 * time.Minute
	minCoverage = 85
)

func TestSimulation_CoversTheCore(t *testing.T) {
	if *coverage == "" {
		t.Skip("make reach runs it")
	}
	s := build(t, nil, "-cover", "-coverpkg", module+"test/simulation/internal/simulator,"+module+strings.Join(covered, ","+module)+","+module+"raft/internal/...,"+module+"kv/internal/...")
	s.counters = t.TempDir()
	s.check(t)
	runs, _ := filepath.Glob(filepath.Join(s.counters, "*")) // its only error is a malformed pattern
	output(t, exec.Command("go", "tool", "covdata", "textfmt", "-i", strings.Join(runs, ","), "-o", *coverage))
	all, executed := countStatements(t, *coverage)
	for _, name := range covered {
		percent := 100 * float64(executed[name]) / float64(all[name])
		t.Logf("%-12s %.1f %% of %d statements", name, percent, all[name])
		if *searchFor >= longRun && !(percent >= minCoverage) {
			t.Errorf("%s is below %d %%", name, minCoverage)
		}
	}
}

// countStatements returns the numbers of a profile by package.
func countStatements(t *testing.T, profile string) (all, executed map[string]int) {
	t.Helper()
	text, err := os.ReadFile(profile)
	if err != nil {
		t.Fatal(err)
	}
	all, executed = map[string]int{}, map[string]int{}
	for line := range strings.Lines(string(text)) {
		var block string
		var statements, count int
		if _, err := fmt.Sscan(line, &block, &statements, &count); err == nil { // not the header
			name, _, _ := strings.Cut(strings.TrimPrefix(path.Dir(block), module), "/internal/")
			all[name] += statements
			executed[name] += statements * min(count, 1)
		}
	}
	return all, executed
}
