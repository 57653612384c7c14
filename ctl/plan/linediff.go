// SPDX-License-Identifier: Apache-2.0

package plan

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	anchored "github.com/rogpeppe/go-internal/diff"
	"golang.org/x/text/unicode/norm"
)

// [CompareLines] compares two texts by line, for cleatctl's output and its web page.
//
// It uses the Go project's anchored diff, which takes O(n log n) time for any input. The
// result always turns one text into the other, but is not minimal if few lines are unique.

// LineOp says which text has a line.
type LineOp string

// The operations, as a unified diff prints them.
const (
	LineSame    LineOp = " "
	LineRemoved LineOp = "-"
	LineAdded   LineOp = "+"
)

// Line is a line of either text, or of both.
type Line struct {
	Op        LineOp `json:"op"`
	Text      string `json:"text"`                 // without the newline
	Old       int    `json:"old,omitempty"`        // its number, from 1; zero if it was added
	New       int    `json:"new,omitempty"`        // zero if it was removed
	NoNewline bool   `json:"no_newline,omitempty"` // only a text's last line
}

// Hunk is a run of changes with three lines of context.
type Hunk []Line

// Format returns the lines for a terminal, each after its operation. It quotes those with
// invisible characters, and changed ones that look alike. Indentation and the quotes of JSON
// stay as they are.
func (h Hunk) Format() []string {
	spellings := map[string]string{} // one for each appearance
	confusable := map[string]bool{}
	for _, line := range h {
		if look := appearance(line.Text); line.Op != LineSame {
			first, seen := spellings[look]
			spellings[look], confusable[look] = line.Text, confusable[look] || seen && first != line.Text
		}
	}
	lines := make([]string, len(h))
	for i, line := range h {
		text := visible(line.Text)
		if line.Op != LineSame && confusable[appearance(line.Text)] {
			text = strconv.QuoteToASCII(line.Text)
		}
		lines[i] = string(line.Op) + " " + text
	}
	return lines
}

func visible(text string) string {
	invisible := func(r rune) bool { return r != '\t' && !strconv.IsPrint(r) }
	if !utf8.ValidString(text) || strings.ContainsFunc(text, invisible) || text != strings.TrimRight(text, " \t") {
		return strconv.Quote(text)
	}
	return text
}

// appearance is the same for texts that a terminal shows alike, after an operation and its margin.
func appearance(text string) string {
	const margin, tabWidth = 4, 8
	var out []rune
	for _, r := range norm.NFC.String(visible(text)) {
		if r == '\t' {
			out = append(out, slices.Repeat([]rune{' '}, tabWidth-(margin+len(out))%tabWidth)...)
		} else if !unicode.In(r, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point) {
			out = append(out, r)
		}
	}
	return string(out)
}

// IsText reports whether a value is UTF-8 without NUL bytes.
func IsText(value []byte) bool { return utf8.Valid(value) && bytes.IndexByte(value, 0) < 0 }

// CompareLines returns the differences, or nil for equal texts.
func CompareLines(before, after []byte) []Hunk {
	var hunks []Hunk
	_, unified, _ := strings.Cut(string(anchored.Diff("", before, "", after)), "\n@@ ")
	if unified == "" {
		return nil
	}
	for text := range strings.SplitSeq(unified, "\n@@ ") {
		hunks = append(hunks, parseHunk(text))
	}
	return hunks
}

func parseHunk(text string) Hunk {
	var hunk Hunk
	var before, after, count int
	header, body, _ := strings.Cut(text, "\n")
	_, _ = fmt.Sscanf(header, "-%d,%d +%d", &before, &count, &after) // the library wrote it
	for text := range strings.Lines(body) {
		if text[0] == '\\' {
			hunk[len(hunk)-1].NoNewline = true
			continue
		}
		line := Line{Op: LineOp(text[:1]), Text: strings.TrimSuffix(text[1:], "\n")}
		if line.Op != LineAdded {
			line.Old = before
			before++
		}
		if line.Op != LineRemoved {
			line.New = after
			after++
		}
		hunk = append(hunk, line)
	}
	return hunk
}
