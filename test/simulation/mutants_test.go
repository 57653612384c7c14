// SPDX-License-Identifier: Apache-2.0

//go:build integration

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

	"github.com/cleatd/cleat/test/simulation/internal/schema"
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
	seed   uint64
	focus  string
	begins time.Duration // the CPU time of a search before it
}

// trials returns the seeds that fit into the budget.
func (s *simulator) trials(t *testing.T) (all []trial) {
	t.Helper()
	var cost time.Duration
	err := s.search(t.Context(), chooseFirstSeed(), *processors, func(o *outcome) bool {
		if o.failed() {
			t.Errorf("without a patch: %s", o.headline())
			keepLog(t, o)
		} else if cost += o.cost; cost <= *budget {
			all = append(all, trial{o.Seed, o.Focus, cost - o.cost})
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
		for _, next := range trials {
			if (next.focus == focus) != first || !first && *onlyFocus {
				continue
			}
			o, err := s.run(t.Context(), next.seed, nil)
			if err != nil {
				t.Fatal(err)
			}
			if cost := next.begins + o.cost; o.failed() && cost <= *budget {
				return o, cost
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
		if name := strings.TrimSuffix(strings.TrimPrefix(file, "../mutants/"), ".patch"); pattern.MatchString(name) && !strings.HasPrefix(name, "programs/") {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		t.Fatalf("no mutant matches %s", pattern)
	}
	return names
}

// score counts the mutants of a folder.
type score struct{ tried, failed, caught int }

// buildAll builds one simulator for all mutants that fit into a schema, and returns their
// numbers in it.
func buildAll(t *testing.T, names []string) (s *simulator, numbers map[string]int) {
	t.Helper()
	var all schema.Schema
	numbers = map[string]int{}
	for _, name := range names {
		number, err := all.Add(patched(t, name))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		numbers[name] = number
	}
	return build(t, all.Files(moduleRoot(t), path.Clean(module))), numbers
}

// try hunts a mutant, and prints the verdict. A mutant is caught if its seed fails twice.
func (s *simulator) try(t *testing.T, name string, trials []trial) score {
	t.Helper()
	o, cost := s.hunt(t, trials, focusOf(t, name))
	if o == nil {
		fmt.Printf("%-50s %4.0f s  SURVIVES\n", name, cost.Seconds())
		return score{tried: 1}
	}
	fmt.Printf("%-50s %4.0f s  %.200s\n", name, cost.Seconds(), o.headline())
	again, err := s.run(t.Context(), o.Seed, nil)
	if err != nil {
		t.Fatal(err)
	}
	if !again.failed() {
		fmt.Printf("%-50s seed %d does not fail again\n", name, o.Seed)
		return score{tried: 1, failed: 1}
	}
	return score{1, 1, 1}
}

func (s score) plus(o score) score {
	return score{s.tried + o.tried, s.failed + o.failed, s.caught + o.caught}
}

func TestMutants_AreCaught(t *testing.T) {
	if *mutants == "" {
		t.Skip("make mutants runs it")
	}
	names := mutantNames(t)
	shared, numbers := buildAll(t, names)
	trials := shared.trials(t)
	var mu sync.Mutex
	scores := map[string]score{} // by folder
	t.Run("all", func(t *testing.T) {
		for _, name := range names {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := &simulator{path: shared.path, mutant: numbers[name]}
				if s.mutant == 0 {
					s = build(t, patched(t, name))
				}
				verdict := s.try(t, name, trials)
				mu.Lock()
				defer mu.Unlock()
				scores[path.Dir(name)] = scores[path.Dir(name)].plus(verdict)
			})
		}
	})
	var all score
	for _, folder := range slices.Sorted(maps.Keys(scores)) {
		fmt.Printf("%s: %d of %d caught within %s\n", folder, scores[folder].caught, scores[folder].tried, *budget)
		all = all.plus(scores[folder])
	}
	fmt.Printf("%d of %d seeds that failed did so again\n", all.caught, all.failed)
	if 100*all.caught < minCaught*all.tried {
		t.Errorf("%d of %d mutants are caught, want %d %%", all.caught, all.tried, minCaught)
	}
}
