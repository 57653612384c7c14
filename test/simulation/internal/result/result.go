// SPDX-License-Identifier: Apache-2.0

// Package result is what the simulator tells its tests about a run, as JSON.
package result

import "time"

// Report is the result of a run.
type Report struct {
	Seed       uint64
	Without    string // numbers of the faults that were left out
	Focus      string
	Plan       string
	Simulated  time.Duration
	Faults     []string // of the episodes that have begun, each with its number and a colon first
	Violations []Violation
	Reached    map[string]int // how often, for every rare state
	Summary    string
	Trace      string // a hash of all that happened
}

// Violation is a broken rule.
type Violation struct{ Rule, Text string }
