// SPDX-License-Identifier: Apache-2.0

package command

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/daemon"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/usertext"
)

// usageError names the replacement of a flag of etcd, or the flag that a mistyped one resembles.
// Package flag reports an unknown flag only as text.
func usageError(c *cli.Context, err error, _ bool) error {
	name, unknown := strings.CutPrefix(err.Error(), "flag provided but not defined: -")
	if !unknown {
		return fmt.Errorf("%w: %v", daemon.ErrConfig, err)
	}
	if current := settings.NewName(name); current != "" {
		return settings.Refusef("the flag --%s was renamed; use --%s", name, current)
	}
	isOurs := slices.ContainsFunc(settings.All(), func(s settings.Setting) bool { return s.Name == name })
	if advice := settings.EtcdFlagAdvice(name); advice != "" && !isOurs {
		return fmt.Errorf("%w: --%s is a flag of etcd; %s (docs/reference/etcd-settings.md lists all)", daemon.ErrConfig, name, advice)
	}
	var names []string
	for _, f := range c.Command.VisibleFlags() {
		names = append(names, f.Names()[0])
	}
	if similar := usertext.Similar(name, names); len(similar) > 0 {
		return settings.Refusef("%v; did you mean --%s?", err, similar[0])
	}
	return settings.Refusef("%v; %s --help lists the flags", err, c.Command.HelpName)
}

// unknownCommand refuses the first argument of cleatd, which is no command.
func unknownCommand(c *cli.Context) error {
	word, names := c.Args().First(), []string{"help", "version"}
	for _, command := range c.App.VisibleCommands() {
		names = append(names, command.Name)
	}
	if similar := usertext.Similar(word, names); len(similar) > 0 && similar[0] != word {
		return settings.Refusef("unexpected argument %q; did you mean cleatd %s?", word, similar[0])
	}
	return settings.Refusef("unexpected argument %q; cleatd --help lists the commands and flags, "+
		"and cleatctl --help the commands for a running member", word)
}
