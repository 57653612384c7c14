// SPDX-License-Identifier: Apache-2.0

package output

import (
	"bufio"
	"cmp"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"
)

// Table is drawn as etcdctl draws it. The first row is the heading.
type Table [][]string

func (t Table) write(out *bufio.Writer) {
	widths := make([]int, len(t[0]))
	for _, row := range t {
		for i, cell := range row {
			widths[i] = max(widths[i], utf8.RuneCountInString(cell))
		}
	}
	rule(out, widths, "┌", "┬", "┐")
	for i, row := range t {
		for column, cell := range row {
			if i == 0 {
				cell = strings.ToUpper(strings.ReplaceAll(cell, "_", " "))
			}
			_, _ = out.WriteString("│ " + pad(cell, widths[column], i == 0) + " ")
		}
		_, _ = out.WriteString("│\n")
		if i == 0 && len(t) > 1 {
			rule(out, widths, "├", "┼", "┤")
		}
	}
	rule(out, widths, "└", "┴", "┘")
}

// TableOf returns a table with a row for each item.
func TableOf[T any](items []T, row func(T) []string, heading ...string) Table {
	return append(Table{heading}, Map(items, row)...)
}

// Map converts each item. The result is never nil, so JSON shows none as [].
func Map[T, R any](items []T, convert func(T) R) []R {
	converted := make([]R, len(items))
	for i, item := range items {
		converted[i] = convert(item)
	}
	return converted
}

func rule(out *bufio.Writer, widths []int, left, middle, right string) {
	cells := make([]string, len(widths))
	for i, width := range widths {
		cells[i] = strings.Repeat("─", width+2)
	}
	_, _ = out.WriteString(left + strings.Join(cells, middle) + right + "\n")
}

func pad(cell string, width int, centred bool) string {
	space := width - utf8.RuneCountInString(cell)
	left := space
	if centred {
		left = space / 2
	}
	return strings.Repeat(" ", left) + cell + strings.Repeat(" ", space-left)
}

// WithDashes fills the empty cells.
func WithDashes(rows Table) Table {
	for _, row := range rows {
		for i := range row {
			row[i] = cmp.Or(row[i], "-")
		}
	}
	return rows
}

// SecondsCell formats a duration, which is unknown if it is negative.
func SecondsCell(seconds int64) string {
	if seconds < 0 {
		return ""
	}
	return (time.Duration(seconds) * time.Second).String()
}

// QuoteField quotes a text unless it is one word of printable ASCII, so that untrusted input
// cannot forge other fields of a line.
func QuoteField(text string) string {
	other := func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '"' || r == '=' }
	if strings.IndexFunc(text, other) < 0 {
		return text
	}
	return fmt.Sprintf("%q", text)
}

// ShellWord quotes a path for the shell if necessary.
func ShellWord(path string) string {
	if !strings.ContainsAny(path, " \t\n\"'`$&|;<>()*?[]{}!#~\\") {
		return path
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// TokenID is the part of a token's ID that distinguishes it from all others.
func TokenID(id string) string { return id[:min(len(id), 12)] }
