// SPDX-License-Identifier: Apache-2.0

//go:build integration

package simulation

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cleatd/cleat/test/simulation/internal/result"
	"github.com/cleatd/cleat/test/simulation/internal/schema"
)

const (
	// maxCPUTime limits a run, in seconds. The clock stands still while anybody
	// runs, so that a loop without a pause never ends. The longest runs wait 1,200 election
	// timeouts for the removal of a lost standby, which takes more than a minute.
	maxCPUTime = 240
	ruleRuns   = "the simulator neither crashes nor spins"
)

// simulator is the built program.
type simulator struct {
	path     string
	with     string // what every run must have
	mutant   int    // its number, if the program is a schema
	counters string // directory for the coverage of each run; empty: none
}

// outcome is a report with its log, and the CPU time that it took.
type outcome struct {
	result.Report
	cost time.Duration
	log  []byte
}

func (o *outcome) failed() bool { return len(o.Violations) > 0 }

// run simulates one seed in a process of its own.
func (s *simulator) run(ctx context.Context, seed uint64, without []string) (*outcome, error) {
	parent, err := os.MkdirTemp("/dev/shm", "cleat-simulation-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(parent)
	log, err := os.Create(filepath.Join(parent, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	// The length of the program's name shifts the addresses in its heap, and so changes the run.
	if err := os.Symlink(s.path, filepath.Join(parent, "simulator")); err != nil {
		return nil, err
	}
	limit := fmt.Sprintf(`ulimit -t %d && unset PWD OLDPWD && exec "$@"`, maxCPUTime)
	cmd := exec.CommandContext(ctx, "sh", "-c", limit, "sh", "../simulator", "-seed", fmt.Sprint(seed), "-with", s.with, "-without", strings.Join(without, ","))
	cmd.Dir = filepath.Join(parent, strings.Repeat("d", 64-len(parent))) // as long in every run
	if err := os.Mkdir(cmd.Dir, 0o700); err != nil {
		return nil, err
	}
	var report bytes.Buffer
	cmd.Env, cmd.Stdout, cmd.Stderr = []string{"TZ=UTC", "GODEBUG=gcstoptheworld=1,adaptivestackstart=0,gcshrinkstackoff=1,tlsmlkem=0", schema.Env(s.mutant)}, &report, log
	if s.counters != "" {
		dir := filepath.Join(s.counters, fmt.Sprint(seed))
		if err := os.MkdirAll(dir, 0o700); err != nil { // a failing seed runs again
			return nil, err
		}
		cmd.Env = append(cmd.Env, "GOCOVERDIR="+dir)
	}
	exit := cmd.Run()
	if ctx.Err() != nil || cmd.ProcessState == nil {
		return nil, errors.Join(ctx.Err(), exit)
	}
	o := &outcome{cost: cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()}
	o.log, err = os.ReadFile(log.Name())
	if exit == nil || err != nil {
		return o, errors.Join(err, json.Unmarshal(report.Bytes(), &o.Report))
	}
	crash := o.log[max(0, len(o.log)-1000):]
	if at := crashPattern.FindIndex(o.log); at != nil {
		crash = o.log[at[0]:min(len(o.log), at[0]+3000)]
	}
	o.Seed, o.Without = seed, strings.Join(without, ",")
	o.Violations = []result.Violation{{Rule: ruleRuns, Text: fmt.Sprintf("%v after %s: %s", exit, o.cost.Round(time.Second), crash)}}
	return o, nil
}

var crashPattern = regexp.MustCompile(`(?m)^(panic|fatal error|simulator): `)

// search runs one seed after another on some processors, as long as more returns true
// for their outcomes. Runs that have begun by then are finished and reported, too.
func (s *simulator) search(ctx context.Context, first uint64, processors int, more func(*outcome) bool) (err error) {
	var mu sync.Mutex // guards the variables of this function, and more
	var runs sync.WaitGroup
	next, goesOn := first, true
	for range processors {
		runs.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for goesOn && err == nil {
				seed := next
				next++
				mu.Unlock()
				o, runErr := s.run(ctx, seed, nil)
				mu.Lock()
				if o == nil || runErr != nil {
					err = fmt.Errorf("seed %d: %w", seed, runErr)
					return
				}
				goesOn = more(o) && goesOn
			}
		})
	}
	runs.Wait()
	return err
}

// shrink leaves out faults as long as the same rule is broken, until ctx ends.
func (s *simulator) shrink(ctx context.Context, failed *outcome) *outcome {
	var leftOut []string
	for size := (len(failed.Faults) + 1) / 2; size > 0; size /= 2 {
		for at := 0; at < len(failed.Faults); {
			without := slices.Clone(leftOut)
			for _, f := range failed.Faults[at:min(at+size, len(failed.Faults))] {
				number, _, _ := strings.Cut(f, ":")
				without = append(without, number)
			}
			shorter, err := s.run(ctx, failed.Seed, without)
			switch {
			case shorter == nil || err != nil:
				return failed
			case shorter.failed() && shorter.Violations[0].Rule == failed.Violations[0].Rule:
				failed, leftOut = shorter, without
			default:
				at += size
			}
		}
	}
	return failed
}

// headline returns the first violation in one line.
func (o *outcome) headline() string {
	text, _, _ := strings.Cut(o.Violations[0].Text, "\n")
	return fmt.Sprintf("seed %d: %s: %.300s", o.Seed, o.Violations[0].Rule, text)
}

// explain returns what was violated, and the command that repeats it.
func (o *outcome) explain() string {
	v := o.Violations[0]
	return fmt.Sprintf("seed %d, after %s: %s: %s\n%s\nfaults:\n  %s\nrepeat it with:\n  go test -tags integration ./test/simulation -run Replay -seed %d -with '%s' -without '%s' -log /tmp/simulation.log",
		o.Seed, o.Simulated, v.Rule, v.Text, o.Plan, strings.Join(o.Faults, "\n  "), o.Seed, *with, o.Without)
}
