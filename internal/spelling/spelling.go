// SPDX-License-Identifier: Apache-2.0

// Package spelling finds the commands and flags that a mistyped word may stand for.
package spelling

import (
	"slices"
	"strings"
)

// Similar returns the names with the smallest edit distance to word, followed by those that
// word abbreviates. The names must be in lower case, with hyphens between their words.
func Similar(word string, names []string) []string {
	word = strings.ToLower(strings.ReplaceAll(word, "_", "-"))
	var closest, longer []string
	allowed := min(2, len(word)/3) // edits; with more, short words resemble anything
	for _, name := range names {
		if len(word) > 1 && (strings.HasPrefix(name, word) || strings.HasSuffix(name, "-"+word)) {
			longer = append(longer, name)
		}
		if len(word) > len(name)+allowed {
			continue
		}
		switch edits := editDistance(word, name); {
		case edits < allowed:
			closest, allowed = []string{name}, edits
		case edits == allowed:
			closest = append(closest, name)
		}
	}
	longer = slices.DeleteFunc(longer, func(name string) bool { return slices.Contains(closest, name) })
	return append(closest, longer...)
}

// editDistance counts the insertions, deletions, replacements and swaps of adjacent bytes that
// turn a into b.
func editDistance(a, b string) int {
	edits := make([][]int, len(a)+1) // edits[i][j] is the distance between a[:i] and b[:j]
	for i := range edits {
		edits[i] = make([]int, len(b)+1)
		for j := range edits[i] {
			switch {
			case i == 0 || j == 0:
				edits[i][j] = i + j
			case a[i-1] == b[j-1]:
				edits[i][j] = edits[i-1][j-1]
			default:
				edits[i][j] = 1 + min(edits[i-1][j], edits[i][j-1], edits[i-1][j-1])
			}
			swapped := i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]
			if swapped {
				edits[i][j] = min(edits[i][j], 1+edits[i-2][j-2])
			}
		}
	}
	return edits[len(a)][len(b)]
}
