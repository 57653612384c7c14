// SPDX-License-Identifier: Apache-2.0

//go:build integration

package simulation

import (
	"flag"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cleatd/cleat/test/simulation/internal/schema"
)

var mutants = flag.String("mutants", "", "`pattern` of the patches in test/mutants to simulate; . for all")

// It only reports: a survivor shows a gap in the simulator, not a bug in cleat.
func TestMutants_AreCaught(t *testing.T) {
	if *mutants == "" {
		t.Skip("make mutants runs it")
	}
	names := mutantNames(t)
	shared, numbers := buildAll(t, names)
	var caught atomic.Int32
	t.Run("all", func(t *testing.T) {
		for _, name := range names {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				original := simulator{path: shared.path, with: focusOf(t, name)}
				mutated := original
				mutated.mutant = numbers[name]
				if mutated.mutant == 0 {
					mutated.path = build(t, patched(t, name)).path
				}
				verdict := "SURVIVES"
				if o := hunt(t, &mutated, &original); o != nil {
					verdict = o.headline()
					caught.Add(1)
				}
				fmt.Printf("%-50s %.200s\n", name, verdict)
			})
		}
	})
	fmt.Printf("%d of %d caught by the seeds %d to %d of their focus\n", caught.Load(), len(names), *firstSeed, *firstSeed+uint64(*runs)-1)
}

// hunt returns the first run that fails with a mutant and passes without it, or nil.
func hunt(t *testing.T, mutated, original *simulator) *outcome {
	t.Helper()
	for seed := *firstSeed; seed < *firstSeed+uint64(*runs); seed++ {
		o, err := mutated.run(t.Context(), seed, nil)
		if err != nil {
			t.Fatal(err)
		}
		if !o.failed() {
			continue
		}
		control, err := original.run(t.Context(), seed, nil)
		if err != nil {
			t.Fatal(err)
		}
		if !control.failed() {
			return o
		}
		t.Errorf("without a patch, -with %s: %s", original.with, control.headline())
		keepLog(t, control)
	}
	return nil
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
