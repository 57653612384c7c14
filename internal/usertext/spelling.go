// SPDX-License-Identifier: Apache-2.0

package usertext

import (
	"slices"
	"strings"

	"github.com/xrash/smetrics"
)

// [Similar] finds the commands and flags that a mistyped word may stand for.

// Similar returns the names with the smallest edit distance to word, followed by those that
// word abbreviates. The names must be in lower case, with hyphens between their words.
func Similar(word string, names []string) []string {
	word = strings.ToLower(strings.ReplaceAll(word, "_", "-"))
	var closest, longer []string
	// The distance counts insertions and deletions, so a wrong letter or a swap of two costs 2.
	// With a higher limit, short words would resemble anything.
	allowed := min(4, (len(word)+1)/2)
	for _, name := range names {
		if len(word) > 1 && (strings.HasPrefix(name, word) || strings.HasSuffix(name, "-"+word)) {
			longer = append(longer, name)
		}
		if len(word) > len(name)+allowed {
			continue
		}
		switch edits := smetrics.WagnerFischer(word, name, 1, 1, 2); {
		case edits < allowed:
			closest, allowed = []string{name}, edits
		case edits == allowed:
			closest = append(closest, name)
		}
	}
	longer = slices.DeleteFunc(longer, func(name string) bool { return slices.Contains(closest, name) })
	return append(closest, longer...)
}
