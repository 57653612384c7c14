// SPDX-License-Identifier: Apache-2.0

package top

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/health"
)

// Limit is the use of a team's limit.
type Limit struct {
	Kind    string `json:"kind"`             // quota, write_rate, byte_rate or leases
	Subject string `json:"subject"`          // the prefix, role or user, in quotes unless it is plain text
	Member  string `json:"member,omitempty"` // absent for a quota
	Used    *int64 `json:"used"`             // null if it includes keys that the user may not read
	Limit   int64  `json:"limit"`
	State   string `json:"state"` // ok, near or reached

	source health.Limit
}

// LimitsOf converts limits, and moves those that are reached or near to the front.
func LimitsOf(all []health.Limit) (limits []Limit) {
	worstFirst := func(a, b health.Limit) int { return cmp.Compare(b.State(), a.State()) }
	for _, l := range slices.SortedStableFunc(slices.Values(all), worstFirst) {
		limit := Limit{l.KindName(), l.Name(), l.Member, &l.Used, l.GetLimit(), l.State().String(), l}
		if l.GetUseHidden() {
			limit.Used = nil
		}
		limits = append(limits, limit)
	}
	return limits
}

// Amounts returns the use and the limit with their unit, and the use in percent.
func (l Limit) Amounts() (used, limit, percent string) {
	limit = l.source.Amount(l.Limit)
	if l.Used == nil {
		return "?", limit, "?"
	}
	return l.source.Amount(*l.Used), limit, fmt.Sprintf("%d%%", int64(100*float64(*l.Used)/float64(max(l.Limit, 1))))
}

// LimitLines returns an empty line and the table of limits, or nothing if there are none. Unless
// height is 0, it leaves out the rows that exceed it, but never the first.
func (r Report) LimitLines(height int) []string {
	if len(r.Limits) == 0 {
		return nil
	}
	shown := r.Limits
	if height != 0 && len(shown) > max(1, height-2) {
		shown = shown[:max(1, height-3)]
	}
	rows := [][]string{strings.Fields("KIND USED LIMIT USE% STATE MEMBER SUBJECT")}
	for _, l := range shown {
		used, limit, percent := l.Amounts()
		rows = append(rows, []string{l.Kind, used, limit, percent, l.State, cmp.Or(l.Member, "-"), l.Subject})
	}
	lines := append([]string{""}, terminal.Table(rows, 0, false)...) // a narrow screen cuts the last column
	if omitted := len(r.Limits) - len(shown); omitted > 0 {
		lines = append(lines, fmt.Sprintf("%d more: cleatctl top --once shows all", omitted))
	}
	return lines
}
