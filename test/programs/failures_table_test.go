// SPDX-License-Identifier: Apache-2.0

//go:build integration

package programs

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// tally counts requests.
type tally struct {
	sent   int
	errors map[string]int // the failed requests, by their error
}

func (c *tally) fail(text string, n int) {
	if c.errors == nil {
		c.errors = map[string]int{}
	}
	c.errors[text] += n
}

// note counts a request, which has failed unless err is nil.
func (c *tally) note(err error) {
	c.sent++
	if err != nil {
		c.fail(errorText(err), 1)
	}
}

// incidental matches the generated name of an object, and a long number such as a share of leases.
var incidental = regexp.MustCompile(`\b([a-z2-7]{26}|\d{5,})\b`)

// errorText is the same for errors that differ only in what is incidental.
func errorText(err error) string {
	return fmt.Sprintf("%.250s", incidental.ReplaceAllString(err.Error(), "…"))
}

func (c *tally) add(other tally) {
	c.sent += other.sent
	for text, n := range other.errors {
		c.fail(text, n)
	}
}

func (c tally) failed() (total int) {
	for _, n := range c.errors {
		total += n
	}
	return total
}

func (c tally) succeeded() int { return c.sent - c.failed() }

func (c tally) String() string { return fmt.Sprintf("%d of %d", c.failed(), c.sent) }

// details returns each error with its number, after a line break.
func (c tally) details() string {
	var text strings.Builder
	for _, err := range slices.Sorted(maps.Keys(c.errors)) {
		fmt.Fprintf(&text, "\n%5d %s", c.errors[err], err)
	}
	return text.String()
}

// outcome is what the applications have noticed of faults.
type outcome struct {
	writes, reads tally // to kube-apiserver
	patroni       tally // from Patroni to the store
	demotions     int
}

func (o outcome) String() string {
	return fmt.Sprintf("failed: %v writes, %v reads, %v requests of Patroni", o.writes, o.reads, o.patroni) +
		o.writes.details() + o.reads.details() + o.patroni.details()
}

// table has the sums of outcomes, by the names of the fault and the store.
type table map[[2]string]outcome

func (t table) add(fault, store string, o outcome) {
	sum := t[[2]string{fault, store}]
	sum.writes.add(o.writes)
	sum.reads.add(o.reads)
	sum.patroni.add(o.patroni)
	sum.demotions += o.demotions
	t[[2]string{fault, store}] = sum
}

// format returns the table in Markdown, with a column for each store.
func (t table) format(chosen, stores []string) string {
	var text strings.Builder
	fmt.Fprintf(&text, "| A member | Failed | %s |\n", strings.Join(stores, " | "))
	fmt.Fprintf(&text, "|---|---|%s\n", strings.Repeat("--:|", len(stores)))
	for _, f := range chosen {
		row := func(title, what string, cell func(outcome) any) {
			fmt.Fprintf(&text, "| %s | %s |", title, what)
			for _, store := range stores {
				fmt.Fprintf(&text, " %v |", cell(t[[2]string{f, store}]))
			}
			fmt.Fprintln(&text)
		}
		row(faults[f].title, "writes to kube-apiserver", func(o outcome) any { return o.writes })
		row("", "reads from kube-apiserver", func(o outcome) any { return o.reads })
		row("", "requests of Patroni", func(o outcome) any { return o.patroni })
	}
	for _, store := range stores {
		demotions := 0
		for _, f := range chosen {
			demotions += t[[2]string{f, store}].demotions
		}
		fmt.Fprintf(&text, "\nFaults with a demotion on %s: %d", store, demotions)
	}
	return text.String() + "\n"
}
