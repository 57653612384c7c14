// SPDX-License-Identifier: Apache-2.0

package terminal

import (
	"fmt"
	"regexp"
	"strings"
	"unicode/utf8"
)

// This file fits tables and text into a number of columns. It never drops or cuts
// a word. A width of 0 means no limit.

// Table returns the lines of a table, whose rows have equally many cells. One that is
// too wide gets narrower gaps, or is split into tables that repeat the first column.
func Table(rows [][]string, width int, alignRight bool) []string {
	widths := make([]int, len(rows[0]))
	for _, row := range rows {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	gap, parts := 2, split(widths, width, 2)
	if narrow := split(widths, width, 1); len(narrow) < len(parts) {
		gap, parts = 1, narrow
	}
	format := "%-*s"
	if alignRight {
		format = "%*s"
	}
	var lines []string
	for _, columns := range parts {
		lines = append(lines, "")
		for _, row := range rows {
			var cells []string
			for _, i := range columns {
				cells = append(cells, fmt.Sprintf(format, widths[i], row[i]))
			}
			lines = append(lines, strings.TrimRight(strings.Join(cells, strings.Repeat(" ", gap)), " "))
		}
	}
	return lines[1:]
}

// split returns the columns of each part of a table.
func split(widths []int, width, gap int) [][]int {
	var parts [][]int
	part, used := []int{0}, widths[0]
	for i := 1; i < len(widths); i++ {
		if width > 0 && len(part) > 1 && used+gap+widths[i] > width {
			parts, part, used = append(parts, part), []int{0}, widths[0]
		}
		part, used = append(part, i), used+gap+widths[i]
	}
	return append(parts, part)
}

// label matches the start of a line up to the first gap of several spaces.
var label = regexp.MustCompile(`^ *\S+( \S+)? {2,}`)

// Wrap breaks a line between words. If it begins with a label, the following lines are
// indented to the text after it.
func Wrap(line string, width int) []string {
	if width <= 0 || utf8.RuneCountInString(line) <= width {
		return []string{line}
	}
	var lines []string
	current := label.FindString(line)
	indent := strings.Repeat(" ", utf8.RuneCountInString(current))
	for i, word := range strings.Split(line[len(current):], " ") {
		switch {
		case i == 0:
			current += word
		case utf8.RuneCountInString(current)+1+utf8.RuneCountInString(word) > width:
			lines, current = append(lines, current), indent+word
		default:
			current += " " + word
		}
	}
	return append(lines, current)
}
