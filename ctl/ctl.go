// SPDX-License-Identifier: Apache-2.0

// Package ctl is the command-line tool cleatctl, for administrators and for scripts
// written for etcdctl.
//
// Scripts rely on its output: results go to standard output, byte for byte as etcdctl
// prints them, and messages to standard error with the prefix "cleatctl: " and a hint
// on what to try next. The exit code is 0 for success, 1 for a failure and 2 for an
// invalid command line, which is detected before any request is sent.
//
// Each command has a file with its flags. They share args.go, which puts a command
// line in the library's order, flags.go with the global flags, dialer.go, which connects
// to a member, reconnect.go for commands that outlast a connection, printer.go with the
// output formats, errors.go with the hints, and outage.go, which says why a request was
// not served. Requests use etcd's client, or package admin for what etcd's API does not
// have. The packages below ctl hold the logic of the commands of their names.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package ctl

import (
	"fmt"
	"io"
	"runtime"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/internal/buildinfo"
)

// Version and Commit are this build's. The linker sets them, or package main.
var (
	Version = buildinfo.DefaultVersion
	Commit  = buildinfo.DefaultCommit
)

// Main runs one command line, args[0] being the program's name, and returns
// the process's exit code.
func Main(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	applyTZ()
	app := newApp(stdin, stdout, stderr)
	line, err := reorder(app, args)
	if err == nil {
		err = app.Run(line)
	}
	return printError(stderr, err)
}

// App describes the command line, for the manual.
func App() *cli.App { return newApp(nil, io.Discard, io.Discard) }

func newApp(stdin io.Reader, stdout, stderr io.Writer) *cli.App {
	app := &cli.App{
		Name:                 "cleatctl",
		Usage:                "Manage a cleat cluster and its data",
		Version:              fmt.Sprintf("%s (commit %s, %s)", Version, Commit, runtime.Version()),
		Reader:               stdin,
		Writer:               stdout,
		ErrWriter:            stderr,
		Flags:                globalFlags(),
		Before:               applyEnvironment,
		HideHelpCommand:      true,
		EnableBashCompletion: true,
		ExitErrHandler:       func(*cli.Context, error) {}, // printError decides the exit code
		OnUsageError:         explainUsageError,
		Action:               unknownCommand,
	}
	app.DisableSliceFlagSeparator = true // keys may contain commas; see commaList
	addCommands(app, commandGroups())
	finishFlags(app.Flags)
	for _, command := range app.Commands {
		finish(command)
	}
	return app
}

// finish sets what all commands have in common. The library's help subcommand would
// capture the key of "get help".
func finish(command *cli.Command) {
	command.HideHelpCommand = true
	command.CustomHelpTemplate = commandHelp
	finishFlags(command.Flags)
	command.OnUsageError = explainUsageError
	if len(command.Subcommands) > 0 {
		command.Action = unknownCommand
		command.CustomHelpTemplate = groupHelp
	} else if command.Action != nil {
		command.Action = explainingOutages(command.Action)
	}
	for _, sub := range command.Subcommands {
		finish(sub)
	}
}

// finishFlags removes "(default: false)" from switches, and makes durations accept days
// and weeks.
func finishFlags(flags []cli.Flag) {
	for i, f := range flags {
		switch f := f.(type) {
		case *cli.BoolFlag:
			f.DisableDefaultText = true
		case *cli.DurationFlag:
			flags[i] = &durationFlag{*f}
		}
	}
}

// unknownCommand shows the help of a command group, or rejects an unknown
// subcommand.
func unknownCommand(c *cli.Context) error {
	if word := c.Args().First(); word != "" {
		return usageErrorf("unknown command %q: see %s --help", word, c.Command.HelpName)
	}
	return cli.ShowSubcommandHelp(c)
}

func noArguments(c *cli.Context) error {
	if c.NArg() != 0 {
		return usageErrorf("%s takes no argument", commandPath(c))
	}
	return nil
}

func withoutArguments(action cli.ActionFunc) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := noArguments(c); err != nil {
			return err
		}
		return action(c)
	}
}
