// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

var (
	mutants   = flag.String("mutants", "", "`pattern` of the patches in test/mutants that the simulator must find; . for all")
	budget    = flag.Duration("budget", 150*time.Second, "CPU time for each mutant")
	onlyFocus = flag.Bool("only-focus", false, "try only the seeds of a mutant's focus, for a quick lower bound")
)

// minCaught is the share of the mutants that the simulator must find, in percent.
const minCaught = 90

// trial is a seed that passes without a patch.
type trial struct {
	seed  uint64
	focus string
	ends  time.Duration // the CPU time of a search up to and with it
}

// trials returns the seeds that fit into the budget.
func (s *simulator) trials(t *testing.T) (all []trial) {
	t.Helper()
	var cost time.Duration
	err := s.search(t.Context(), *firstSeed, 1, func(o *outcome) bool {
		if o.failed() {
			t.Errorf("without a patch: %s", o.headline())
		} else if cost += o.cost; cost <= *budget {
			all = append(all, trial{o.Seed, o.Focus, cost})
		}
		return cost < *budget
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// hunt returns a run that fails, and when a search would have finished it. Trying the seeds
// of the patch's focus first saves time, and does not change whether one fails.
func (s *simulator) hunt(t *testing.T, trials []trial, focus string) (caught *outcome, cost time.Duration) {
	t.Helper()
	for _, first := range []bool{true, false} {
		for _, try := range trials {
			if (try.focus == focus) != first || !first && *onlyFocus {
				continue
			}
			o, err := s.run(t.Context(), try.seed, nil)
			if err != nil {
				t.Fatal(err)
			}
			if o.failed() {
				return o, try.ends
			}
		}
	}
	return nil, *budget
}

var focusLine = regexp.MustCompile(`(?m)^Focus: (.+)$`)

func focusOf(t *testing.T, mutant string) string {
	t.Helper()
	text, err := os.ReadFile("../mutants/" + mutant + ".patch")
	m := focusLine.FindSubmatch(text)
	if m == nil {
		t.Fatalf("%s names no focus: %v", mutant, err)
	}
	return string(m[1])
}

func mutantNames(t *testing.T) (names []string) {
	t.Helper()
	pattern, err := regexp.Compile(*mutants)
	if err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob("../mutants/*/*.patch") // its only error is a malformed pattern
	for _, file := range files {
		if name := strings.TrimSuffix(strings.TrimPrefix(file, "../mutants/"), ".patch"); pattern.MatchString(name) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		t.Fatalf("no mutant matches %s", pattern)
	}
	return names
}

func TestMutants_AreCaught(t *testing.T) {
	if *mutants == "" {
		t.Skip("make mutants runs it")
	}
	trials := build(t, nil).trials(t)
	var mu sync.Mutex
	tried, caught := map[string]int{}, map[string]int{} // by folder
	t.Run("all", func(t *testing.T) {
		for _, name := range mutantNames(t) {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				o, cost := build(t, patched(t, name)).hunt(t, trials, focusOf(t, name))
				mu.Lock()
				defer mu.Unlock()
				verdict := "SURVIVES"
				tried[path.Dir(name)]++
				if o != nil {
					caught[path.Dir(name)]++
					verdict = o.headline()
				}
				fmt.Printf("%-46s %4.0f s  %.200s\n", name, cost.Seconds(), verdict)
			})
		}
	})
	allTried, allCaught := 0, 0
	for _, folder := range slices.Sorted(maps.Keys(tried)) {
		fmt.Printf("%s: %d of %d caught within %s\n", folder, caught[folder], tried[folder], *budget)
		allTried, allCaught = allTried+tried[folder], allCaught+caught[folder]
	}
	if 100*allCaught < minCaught*allTried {
		t.Errorf("%d of %d mutants are caught, want %d %%", allCaught, allTried, minCaught)
	}
}
