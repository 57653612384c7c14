// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/internal/usertext"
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

// suggestFlags returns the beginning of the hint for an unknown flag.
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

// similarNames returns the names that the user most likely meant: synonyms, or else those with a
// similar spelling.
func similarNames(word string, names []string) []string {
	word = strings.ToLower(word)
	var found []string
	for _, name := range names {
		// Tokens and leases are deleted by revoking them, but nobody means to delete a key by "revoke".
		if areSynonyms(word, name) || name == "revoke" && areSynonyms(word, "delete") {
			found = append(found, name)
		}
	}
	if len(found) == 0 {
		found = usertext.Similar(word, names)
	}
	return found[:min(len(found), maxSuggestions)]
}

func areSynonyms(a, b string) bool {
	return slices.ContainsFunc(synonyms, func(words []string) bool {
		return slices.Contains(words, a) && slices.Contains(words, b)
	})
}
