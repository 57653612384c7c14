// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"fmt"
	"regexp/syntax"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
)

func grepCommand() *cli.Command {
	return &cli.Command{
		Name:      "grep",
		Usage:     "Search keys and values for a regular expression",
		ArgsUsage: "PATTERN [PREFIX]",
		Description: `Prints each key whose name or value matches PATTERN, with the value around its first
match. The syntax is RE2's. Only keys that you may read are searched. The exit code is 0
even if nothing matches.

Examples:
  cleatctl grep -i 'db[0-9]+\.example' /app/
  cleatctl grep --keys '/tls$'`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "keys", Usage: "Search only the names of keys"},
			&cli.BoolFlag{Name: "values", Usage: "Search only the values"},
			&cli.BoolFlag{Name: "ignore-case", Aliases: []string{"i"}, Usage: "Match upper and lower case alike"},
			&cli.Int64Flag{Name: "limit", DefaultText: "no limit", Usage: "Print at most `N` keys"},
		},
		Action: func(c *cli.Context) error {
			if c.NArg() == 0 {
				return usageErrorf("grep needs PATTERN")
			}
			if _, err := syntax.Parse(c.Args().First(), syntax.Perl); err != nil {
				return usageErrorf(`%v: use RE2 syntax, or begin the pattern with \Q for literal text`, err)
			}
			return withPrefix(c, c.Args().Tail(), printMatches)
		},
	}
}

func printMatches(s *session, prefix []byte) error {
	keys, values := s.c.Bool("keys"), s.c.Bool("values")
	r := &admin.SearchRequest{Prefix: prefix, Pattern: s.c.Args().First(), Keys: keys || !values, Values: values || !keys, Limit: s.c.Int64("limit")}
	if s.c.Bool("ignore-case") {
		r.Pattern = "(?i)" + r.Pattern
	}
	found, shown := 0, startProgress(s.c, "searching", formatScanned)
	last, err := receiveScan(s, s.browse().Search, r, func(reply *admin.SearchResponse) error {
		matches := mapped(reply.Matches, func(m *admin.Match) keyMatch { return keyMatch{m.Key, m.Excerpt} })
		found += len(matches)
		shown.set(reply.ScannedKeys, 0)
		return printScanned(s.out, shown, matches, func(m keyMatch) string { return m.text(s.out) })
	})
	shown.Close()
	switch {
	case err != nil:
		return fmt.Errorf("search the keys: %w", err)
	case found == 0:
		note(s.c, "no key matches")
	case last.More:
		note(s.c, "more keys match: raise --limit")
	}
	return nil
}

// keyMatch is the JSON form of a match.
type keyMatch struct {
	Key     []byte `json:"key"`
	Excerpt []byte `json:"excerpt,omitempty"`
}

func (m keyMatch) text(p *printer) string {
	if len(m.Excerpt) == 0 {
		return p.escaped(m.Key)
	}
	return p.escaped(m.Key) + ": " + p.escaped(m.Excerpt)
}
