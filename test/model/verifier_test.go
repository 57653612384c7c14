// SPDX-License-Identifier: Apache-2.0

//go:build integration

package model

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

// defaults switches every fix on and every fault off. 15 means no limit.
const defaults = "Terms=2 Entries=3 Candidates=3 Commands=15 Deliveries=15 Crashes=0 Snapshots=0 Slots=1" +
	" Learner=0 Unsynced=0 Stalls=0 Delays=0 Records=0" +
	" CheckTerm=1 NameCommitted=1 Locate=1 SkipSnapshotted=1 DeclineInstall=1 Rewind=1" +
	" TrimToEntries=1 TrimToSynced=1 AwaitSynced=1 SyncOnRead=1 ExpectEmpty=1 KeepLast=1"

// verifier is the program that spin generates from the model.
type verifier struct{ dir string }

// result is the outcome of a search that found a violation or was exhaustive.
type result struct {
	violated string // an invariant, or empty
	states   int
	cpu      time.Duration
	output   string
}

func buildVerifier(t *testing.T) verifier {
	t.Helper()
	for _, program := range []string{"spin", "gcc"} { // spin runs gcc as its preprocessor
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	v := verifier{t.TempDir()}
	sources, _ := filepath.Glob("*.pml") // the pattern is valid
	for _, name := range sources {
		text, err := os.ReadFile(name)
		if err == nil {
			err = os.WriteFile(filepath.Join(v.dir, name), text, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	v.run(t, "", "spin", "-a", "cluster.pml")
	// The verifier stores whole states, so no hash collision can hide one.
	v.run(t, "", "gcc", "-w", "-O2", "-DSAFETY", "-DNOREDUCE", "-DNOFAIR", "-DNOCOMP", "-DMEMLIM=3500", "-o", "pan", "pan.c")
	return v
}

var (
	violation = regexp.MustCompile(`pan:1: assertion violated (\w+) `)
	summary   = regexp.MustCompile(`errors: (\d+)\s+(\S+) states, stored`)
	cutShort  = regexp.MustCompile(`Search not completed|depth too small|out of memory|MEMLIM bound`)
	event     = regexp.MustCompile(`(?m)^\d [a-z].*$`)
)

func (v verifier) search(t *testing.T, parameters string) result {
	t.Helper()
	hashBits := "-w21"
	if *large {
		hashBits = "-w24"
	}
	output, cpu := v.run(t, parameters, "./pan", "-n", "-m100000", hashBits)
	counts := summary.FindStringSubmatch(output)
	if counts == nil {
		t.Fatalf("the search has no result:\n%s", output)
	}
	states, err := strconv.ParseFloat(counts[2], 64) // a large number has an exponent
	if err != nil {
		t.Fatal(err)
	}
	r := result{states: int(states), cpu: cpu.Round(10 * time.Millisecond), output: output}
	if found := violation.FindStringSubmatch(output); found != nil {
		r.violated = found[1]
	} else if counts[1] != "0" || cutShort.MatchString(output) {
		t.Fatalf("the search is not exhaustive:\n%s", output)
	}
	return r
}

// replay returns the steps that lead to the violation of the last search.
func (v verifier) replay(t *testing.T, parameters string) string {
	t.Helper()
	output, _ := v.run(t, parameters, "./pan", "-r", "-S")
	return strings.Join(event.FindAllString(output, -1), "\n")
}

func (v verifier) run(t *testing.T, parameters, program string, args ...string) (output string, cpu time.Duration) {
	t.Helper()
	c := exec.CommandContext(t.Context(), program, args...)
	c.Dir = v.dir
	c.Env = append(os.Environ(), strings.Fields(defaults+" "+parameters)...) // the last value of a name counts
	out, err := c.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", c, err, out)
	}
	return string(out), c.ProcessState.UserTime() + c.ProcessState.SystemTime()
}
