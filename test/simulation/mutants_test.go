// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"flag"
	"fmt"
	"maps"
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
	mutants = flag.String("mutants", "", "`pattern` of the patches in test/mutants that the simulator must find; . for all")
	budget  = flag.Duration("budget", 150*time.Second, "CPU time for each mutant")
)

// minCaught is the share of the mutants that the simulator must find, in percent.
const minCaught = 90

// hunt searches on one processor until a run fails that passes without the patch. It
// returns that run, or nil if the budget is spent first.
func (s *simulator) hunt(t *testing.T, unpatched *simulator) (caught *outcome, cost time.Duration) {
	t.Helper()
	err := s.search(t.Context(), *firstSeed, 1, func(o *outcome) bool {
		if cost += o.cost; !o.failed() || cost > *budget {
			return cost < *budget
		}
		control, err := unpatched.run(t.Context(), o.Seed, nil)
		switch {
		case err != nil:
			t.Error(err)
		case control.failed():
			t.Errorf("without a patch: %s", control.headline())
		default:
			caught = o
		}
		return caught == nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return caught, cost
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
	unpatched := build(t, nil)
	var mu sync.Mutex
	tried, caught := map[string]int{}, map[string]int{} // by folder
	t.Run("all", func(t *testing.T) {
		for _, name := range mutantNames(t) {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				o, cost := build(t, patched(t, name)).hunt(t, unpatched)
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
