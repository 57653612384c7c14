// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// synonyms are words that other tools use for the same command or flag.
var synonyms = [][]string{
	{"del", "delete", "remove", "rm"},
	{"ls", "list"},
	{"add", "create", "new", "issue"},
	{"get", "show", "cat", "describe"},
	{"put", "set"},
	{"grep", "search", "find"},
	{"undo", "revert", "rollback"},
	{"history", "log", "blame"},
	{"du", "size", "usage", "df"},
	{"prefix", "recursive", "r"},
	{"yes", "y"},
	{"out", "output", "o", "write-out"},
}

// maxSuggestions keeps the message on one line.
const maxSuggestions = 3

// UnknownCommandError rejects a word that names no subcommand of the context's command.
func UnknownCommandError(c *cli.Context, word string) error {
	var names, below []string
	for _, command := range c.Command.VisibleCommands() {
		names = append(names, command.Name)
		if command.Command(word) != nil {
			below = append(below, command.Name+" "+word)
		}
	}
	similar := similarNames(word, names)
	if len(similar)+len(below) <= maxSuggestions {
		similar = append(similar, below...)
	}
	next := suggest(c.Command.HelpName+" ", similar)
	return Errorf("unknown command %q: %s %s --help", word, next, c.Command.HelpName)
}

// suggestFlags begins the advice for a flag that is not among those given.
func suggestFlags(typed string, accepted flagNames) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(accepted)), func(name string) bool { return len(name) == 1 })
	return suggest("--", similarNames(strings.TrimLeft(typed, "-"), names))
}

// suggest returns the beginning of a hint that ends with where to look.
func suggest(before string, names []string) string {
	if len(names) == 0 {
		return "see"
	}
	return "did you mean " + before + strings.Join(names, " or "+before) + "? See"
}

// similarNames returns the names that the user most likely meant: synonyms, or else the closest
// by their spelling and those that word abbreviates.
func similarNames(word string, names []string) []string {
	word = strings.ToLower(word)
	var synonymous, closest, longer []string
	allowed := min(2, len(word)/3) // edits; with more, short words resemble anything
	for _, name := range names {
		// Tokens and leases are deleted by revoking them, but nobody means to delete a key by "revoke".
		if areSynonyms(word, name) || name == "revoke" && areSynonyms(word, "delete") {
			synonymous = append(synonymous, name)
		}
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
	found := synonymous
	if len(found) == 0 {
		longer = slices.DeleteFunc(longer, func(name string) bool { return slices.Contains(closest, name) })
		found = append(closest, longer...)
	}
	return found[:min(len(found), maxSuggestions)]
}

func areSynonyms(a, b string) bool {
	return slices.ContainsFunc(synonyms, func(words []string) bool {
		return slices.Contains(words, a) && slices.Contains(words, b)
	})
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
