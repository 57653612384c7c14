// SPDX-License-Identifier: Apache-2.0

package render

import (
	"fmt"
	"slices"
	"strings"
)

// An empty list is a valid result, as for a service without instances. It is also what a mistaken
// pattern gives, so each one gets a note.

// maxNotes limits the notes of one rendering, in which a loop may read many empty lists.
const maxNotes = 10

func (v *view) note(text string) {
	if len(v.notes) < maxNotes && !slices.Contains(v.notes, text) {
		v.notes = append(v.notes, text)
	}
}

// reportNotes passes on the notes that the previous rendering did not have.
func (r *Renderer) reportNotes(notes, previous []string) {
	for _, text := range notes {
		if r.Noted != nil && !slices.Contains(previous, text) {
			r.Noted(text)
		}
	}
}

// explainNoMatch says why a pattern matches none of the keys that begin with its literal part.
// It names no key of the store, so the text stays the same while keys change.
func explainNoMatch(pattern, literal string, candidates []Pair) string {
	text := "no key matches " + quoteKey(pattern)
	dir := strings.TrimSuffix(pattern, "/") + "/"
	inDir := func(p Pair) bool { return strings.HasPrefix(p.Key, dir) }
	deeper := func(p Pair) bool { return strings.Count(p.Key, "/") > strings.Count(pattern, "/") }
	switch {
	case len(candidates) == 0:
		return fmt.Sprintf("%s: none begins with %s", text, quoteKey(literal))
	case pattern == literal && slices.ContainsFunc(candidates, inDir):
		return fmt.Sprintf("%s, which has no *: use %s for the keys directly below it, or prefix %s for all",
			text, quoteKey(dir+"*"), quoteKey(dir))
	case pattern == literal:
		return fmt.Sprintf("%s, which has no *: use prefix %s for the keys that begin with it", text, quoteKey(literal))
	case slices.ContainsFunc(candidates, deeper):
		return fmt.Sprintf("%s, in which * does not match a slash: add /*, or use prefix %s", text, quoteKey(literal))
	}
	return fmt.Sprintf("%s, although some begin with %s", text, quoteKey(literal))
}

func explainNoNames(dir string) string {
	return "no key is below " + quoteKey(dir) + patternHint(dir)
}

// patternHint continues the note of a function that takes its argument literally.
func patternHint(argument string) string {
	if !strings.Contains(argument, "*") {
		return ""
	}
	return ": only gets and getvs take a pattern"
}
