// SPDX-License-Identifier: Apache-2.0

//go:build integration

package simulation

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	firstSeed  = flag.Uint64("seed", 1, "seed of the first run; 0 takes one from the clock")
	runs       = flag.Int("runs", 20, "number of seeds, unless -for is set")
	searchFor  = flag.Duration("for", 0, "real time for which to search")
	processors = flag.Int("processors", runtime.NumCPU(), "number of runs at the same time")
	keepGoing  = flag.Bool("keep-going", false, "list all seeds that fail, instead of shrinking the first")
	shrinkFor  = flag.Duration("shrink", 2*time.Minute, "how long to look for fewer faults that still fail")
	mutant     = flag.String("mutant", "", "simulate with a patch of test/mutants, such as fixes/no-ballast")
	with       = flag.String("with", "", "`names` of kinds of faults and features that every run must have, separated by commas")
	without    = flag.String("without", "", "Replay: `numbers` of faults to leave out, separated by commas")
	logFile    = flag.String("log", "", "`file` for the log of Replay; a search writes FILE.SEED for each run that fails, by default in a temporary directory")
)

// longSearch is the number of runs that must reach every rare state. The rarest states
// occur in about one run of a hundred, so a shorter search would miss one by chance.
const longSearch = 600

// totals sums up runs.
type totals struct {
	runs            int
	simulated, cost time.Duration
	reached         map[string]int // in how many runs
	failures        []*outcome
}

func chooseFirstSeed() uint64 {
	if *firstSeed == 0 {
		return uint64(time.Now().UnixNano() % 1e12)
	}
	return *firstSeed
}

// explore searches as the flags say.
func (s *simulator) explore(t *testing.T) *totals {
	t.Helper()
	seed := chooseFirstSeed()
	sum, until := &totals{reached: map[string]int{}}, time.Now().Add(*searchFor)
	err := s.search(t.Context(), seed, *processors, func(o *outcome) bool {
		sum.runs, sum.simulated, sum.cost = sum.runs+1, sum.simulated+o.Simulated, sum.cost+o.cost
		for state, count := range o.Reached {
			sum.reached[state] += min(count, 1)
		}
		if o.failed() {
			t.Log(o.headline())
			keepLog(t, o)
			sum.failures = append(sum.failures, o)
		}
		return (*keepGoing || !o.failed()) && (time.Now().Before(until) || *searchFor == 0 && sum.runs+*processors <= *runs)
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d runs from seed %d on: %s of cluster time in %s of CPU time", sum.runs, seed, sum.simulated.Round(time.Second), sum.cost.Round(time.Second))
	return sum
}

// keepLog saves the log of a run that failed, because a replay may take another course.
func keepLog(t *testing.T, o *outcome) {
	t.Helper()
	prefix := *logFile
	if prefix == "" {
		dir, err := os.MkdirTemp("", "cleat-simulation-") // it outlives the test
		if err != nil {
			t.Error(err)
			return
		}
		prefix = filepath.Join(dir, "log")
	}
	path := fmt.Sprint(prefix, ".", o.Seed)
	if err := os.WriteFile(path, o.log, 0o600); err != nil {
		t.Error(err)
		return
	}
	t.Logf("its log is %s", path)
}

func TestSimulation_KeepsAllRules(t *testing.T) {
	build(t, patched(t, *mutant)).check(t)
}

// check searches, and reports the failures and the rare states.
func (s *simulator) check(t *testing.T) {
	t.Helper()
	sum := s.explore(t)
	var table strings.Builder
	for _, state := range slices.Sorted(maps.Keys(sum.reached)) {
		fmt.Fprintf(&table, "\n%6d  %s", sum.reached[state], state)
		if sum.reached[state] == 0 && sum.runs >= longSearch && len(sum.failures) == 0 {
			t.Errorf("never reached: %s", state)
		}
	}
	t.Logf("runs that reached each rare state:%s", &table)
	switch {
	case len(sum.failures) == 0:
	case *keepGoing:
		t.Errorf("%d runs failed", len(sum.failures))
	default:
		ctx, cancel := context.WithTimeout(t.Context(), *shrinkFor)
		defer cancel()
		t.Error(s.shrink(ctx, sum.failures[0]).explain())
	}
}

func TestReplay(t *testing.T) {
	if *logFile == "" {
		t.Skip("repeats one run, with -seed and -log")
	}
	o, err := build(t, patched(t, *mutant)).run(t.Context(), *firstSeed, strings.Split(*without, ","))
	if err == nil {
		err = os.WriteFile(*logFile, o.log, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%s of cluster time in %s; %s", o.Simulated, o.cost, o.Summary)
	if o.failed() {
		t.Error(o.explain())
	}
}

// The trace is a hash of every line of the log, with its time in microseconds. About one
// seed in twenty does not repeat it.
func TestSimulation_RepeatsARunFromItsSeed(t *testing.T) {
	s := build(t, patched(t, *mutant))
	seeds, differ := 2+*runs/10, 0
	for seed := *firstSeed; seed < *firstSeed+uint64(seeds); seed++ {
		first, err := s.run(t.Context(), seed, nil)
		if err != nil {
			t.Fatal(err)
		}
		second, err := s.run(t.Context(), seed, nil)
		if err != nil {
			t.Fatal(err)
		}
		if first.Trace != second.Trace || first.Trace == "" {
			t.Logf("seed %d has the traces %q and %q", seed, first.Trace, second.Trace)
			differ++
		}
	}
	t.Logf("%d of %d seeds repeat", seeds-differ, seeds)
	if differ > 2+seeds/10 {
		t.Fail()
	}
}

// A search and its replay build the simulator in directories that are named after their tests.
func TestSimulation_HidesThePathOfTheProgramFromARun(t *testing.T) {
	var seen []string
	for _, name := range []string{"short", "a-much-longer-name"} {
		s := &simulator{path: filepath.Join(t.TempDir(), name)}
		if err := os.WriteFile(s.path, []byte("#!/bin/sh\necho \"$0 $* ${#PWD}\" >&2; echo {}\n"), 0o700); err != nil {
			t.Fatal(err)
		}
		o, err := s.run(t.Context(), 1, nil)
		if err != nil {
			t.Fatal(err)
		}
		if o.failed() {
			t.Fatal(o.headline())
		}
		seen = append(seen, string(o.log))
	}
	if seen[0] != seen[1] {
		t.Errorf("one run sees %q, and the other %q", seen[0], seen[1])
	}
}

func TestHost_PassesItsTestsOnThePatchedRuntime(t *testing.T) {
	if text := output(t, goCommand(t, nil, "test", "-vet=off", "-count=1", "-v", "-timeout=0", "./internal/host")); !strings.Contains(text, "--- PASS") {
		t.Errorf("no test has run:\n%s", text)
	}
}
