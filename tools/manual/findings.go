// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"strings"

	"github.com/cleatd/cleat/internal/health"
)

func findingsReference() *markdown {
	m := newMarkdown("Findings")
	m.block("cleat reports these problems. `cleatctl status`, `cleatctl doctor` and `cleatctl ui` show their texts, " +
		"with the words in braces filled in. A member counts those of its own and of its cluster " +
		"in the metric `cleat_findings`, by code, if they have an alert. A fault that lasts raises at least one of its alerts.")
	m.block("cleatctl adds the members that it does not reach, a missing leader, and differences between members. " +
		"`cleatctl doctor` also checks the machine.")
	for _, section := range []struct{ title, severity string }{{"Faults", "fault"}, {"Warnings", "warning"}} {
		var rows [][]string
		for _, p := range health.Table() {
			if p.Severity() == section.severity {
				rows = append(rows, []string{code(p.Code), escape(p.Text), escape(p.Next), runbookLinks(p.Alerts)})
			}
		}
		m.heading(2, section.title)
		m.table([]string{"Code", "Text", "Next step", "Alerts"}, rows)
	}
	return m
}

func runbookLinks(alerts []string) string {
	var links []string
	for _, name := range alerts {
		links = append(links, fmt.Sprintf("[%s](../operate/alerts.md#%s)", name, strings.ToLower(name)))
	}
	return strings.Join(links, ", ")
}
