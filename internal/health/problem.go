// SPDX-License-Identifier: Apache-2.0

// Package health has the table of the problems that cleatd reports. A row has a code, a severity,
// a text, the next step, and the alerts that fire for it. A finding is a row with its values filled in.
//
//	a part of a member ── Problem.Finding ──► notices  ─┬─► cleatctl status, doctor and ui
//	the members' statuses ──── Judge ───────► findings ─┴─► cleat_findings ──► alerts
//	the table ──► tools/manual ──► docs/reference/findings.md
//
// cleatd calls Judge for its metrics, and cleatctl for the status that it has received, so both
// reach the same result. Package ctl/doctor adds findings for a missing member or leader, and
// for members that differ.
package health

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
)

// Problem is a row of the table. Check, Text and Next may have placeholders, such as {member}.
type Problem struct {
	Code   string   // unique, and stable because alerts select by it
	Fault  bool     // something is broken or soon will be; otherwise it is a warning
	Check  string   // the subject, in a word or two
	Text   string   // what is wrong
	Next   string   // the next step; empty if Text has it
	Alerts []string // those that can fire for it; a fault that lasts raises at least one
}

// table is complete once the package is initialized.
var table []*Problem

func warning(code, check, text, next string, alerts ...string) *Problem {
	p := &Problem{Code: code, Check: check, Text: text, Next: next, Alerts: alerts}
	table = append(table, p)
	return p
}

func fault(code, check, text, next string, alerts ...string) *Problem {
	p := warning(code, check, text, next, alerts...)
	p.Fault = true
	return p
}

// Table returns all problems, sorted by code. The caller must not change them.
func Table() []*Problem {
	return slices.SortedFunc(slices.Values(table), func(a, b *Problem) int { return strings.Compare(a.Code, b.Code) })
}

// Severity returns "fault" or "warning".
func (p *Problem) Severity() string {
	if p.Fault {
		return "fault"
	}
	return "warning"
}

var placeholder = regexp.MustCompile(`\{[a-z ]+\}`)

// Finding fills in the placeholders. It takes one value for each distinct placeholder, in the order
// in which they first appear in Check, Text and Next. A time is formatted as in RFC 3339.
func (p *Problem) Finding(values ...any) *admin.Notice {
	var pairs []string
	for i, name := range p.placeholders() {
		value := fmt.Sprint(values[i])
		if t, isTime := values[i].(time.Time); isTime {
			value = t.Format(time.RFC3339)
		}
		pairs = append(pairs, name, strings.ToValidUTF8(value, "?")) // protobuf refuses invalid UTF-8
	}
	fill := strings.NewReplacer(pairs...).Replace
	return &admin.Notice{Code: p.Code, Fault: p.Fault, Check: fill(p.Check), What: fill(p.Text), Advice: fill(p.Next)}
}

func (p *Problem) placeholders() (names []string) {
	for _, name := range placeholder.FindAllString(p.Check+p.Text+p.Next, -1) {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}
