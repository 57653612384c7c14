// SPDX-License-Identifier: Apache-2.0

// Package doctor reports the problems of a cluster and of a member's machine.
//
// cleatd judges the state of the members, with the table in package internal/health. [Advise] relays
// its findings, and adds what shows only between members: that one of them or the leader is missing,
// and that they differ. [Examine] also looks at the machine, and works as far as possible while its
// member is down. Neither changes anything.
package doctor

import (
	"fmt"

	"github.com/dustin/go-humanize/english"
)

// Grade is the severity of a finding.
type Grade string

const (
	OK      Grade = "ok"
	Skipped Grade = "skipped" // the check was not possible; What says why
	Warning Grade = "warning" // can wait
	Fault   Grade = "fault"   // is broken or soon will be
)

// Finding is the result of one check.
type Finding struct {
	Check string `json:"check"`
	Grade Grade  `json:"grade"`
	What  string `json:"what"`
	Mend  string `json:"mend,omitempty"` // what to do about it
	Code  string `json:"code,omitempty"` // of a problem in cleatd's table
}

// String is the finding with its remedy.
func (f Finding) String() string {
	if f.Mend == "" {
		return f.What
	}
	return f.What + ": " + f.Mend
}

// Findings are the results of several checks.
type Findings []Finding

func (f *Findings) add(g Grade, check, advice, format string, args ...any) {
	*f = append(*f, Finding{Check: check, Grade: g, What: fmt.Sprintf(format, args...), Mend: advice})
}

// Count returns the number of findings of a grade.
func (f Findings) Count(g Grade) (n int) {
	for _, each := range f {
		if each.Grade == g {
			n++
		}
	}
	return n
}

// Err is nil if there is no fault. Warnings are no failure: a cluster of two
// members, or one during an upgrade, always has some.
func (f Findings) Err() error {
	if n := f.Count(Fault); n > 0 {
		return fmt.Errorf("found %s, see above", english.Plural(n, "fault", ""))
	}
	return nil
}
