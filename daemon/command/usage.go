// SPDX-License-Identifier: Apache-2.0

package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/etcdflags"
)

// usageError names the replacement of a flag of etcd, or the flag that a mistyped one resembles.
// Package flag reports an unknown flag only as text.
func usageError(c *cli.Context, err error, _ bool) error {
	name, unknown := strings.CutPrefix(err.Error(), "flag provided but not defined: -")
	if !unknown {
		return fmt.Errorf("%w: %v", daemon.ErrConfig, err)
	}
	isSetting := slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == name })
	if advice := etcdflags.Advice(name); advice != "" && !isSetting {
		return fmt.Errorf("%w: --%s is a flag of etcd; %s (docs/reference/etcd-settings.md lists all)", daemon.ErrConfig, name, advice)
	}
	var names []string
	for _, f := range c.Command.VisibleFlags() {
		names = append(names, f.Names()[0])
	}
	if similar := closest(name, names); similar != "" {
		return settings.Refusef("%v; did you mean --%s?", err, similar)
	}
	return settings.Refusef("%v; %s --help lists the flags", err, c.Command.HelpName)
}

// unknownCommand refuses the first argument of cleatd, which is no command.
func unknownCommand(c *cli.Context) error {
	word, names := c.Args().First(), []string{"help", "version"}
	for _, command := range c.App.VisibleCommands() {
		names = append(names, command.Name)
	}
	if similar := closest(word, names); similar != "" && similar != word {
		return settings.Refusef("unexpected argument %q; did you mean cleatd %s?", word, similar)
	}
	return settings.Refusef("unexpected argument %q; cleatd --help lists the commands and flags, "+
		"and cleatctl --help the commands for a running member", word)
}

// closest returns the name that a mistyped word most likely stands for, or "". The library
// chooses one however unlike they all are, so it gets only those that resemble the word.
func closest(word string, names []string) string {
	word = strings.ToLower(strings.ReplaceAll(word, "_", "-"))
	var candidates []cli.Flag
	for _, name := range names {
		if resembles(word, name) {
			candidates = append(candidates, &cli.BoolFlag{Name: name})
		}
	}
	return strings.TrimLeft(cli.SuggestFlag(candidates, word, true), "-")
}

// resembles reports whether word is a part of name, or has nearly the same letters.
func resembles(word, name string) bool {
	surplus := map[rune]int{}
	for _, letter := range word {
		surplus[letter]++
	}
	for _, letter := range name {
		surplus[letter]--
	}
	unmatched := 0
	for _, n := range surplus {
		unmatched += max(n, -n)
	}
	const shortestWord, mostUnmatched = 3, 2 // a wrong letter counts twice
	return len(word) >= shortestWord && (strings.Contains(name, word) || unmatched <= mostUnmatched)
}
