// SPDX-License-Identifier: Apache-2.0

// Package ctl is the command-line tool cleatctl, for administrators and for scripts
// written for etcdctl.
//
// Scripts rely on its output: results go to standard output, byte for byte as etcdctl
// prints them, and messages to standard error with the prefix "cleatctl: " and a hint
// on what to try next. The exit code is 0 for success, 1 for a failure and 2 for an
// invalid command line, which is detected before anything is changed.
//
// This package only assembles the application. Each group of "cleatctl --help" is a
// package in command, and no group imports another. They share these packages, each of
// which imports only those above it:
//
//	cmdline   global flags, the order of arguments, error messages and exit codes
//	terminal  notes, prompts, progress and tables
//	output    results in each format, and output files
//	connect   the choice of a member, the connection, and why it fails
//
// Each remaining package implements the command that it is named after, or has code that
// a few commands share:
//
//	activity  clients' rates and lock queues, from the members' reports
//	keyfile   a prefix as a file
//	kube      calls to Kubernetes from a pod; decoding its objects
//	plan      the differences of keys, and writes that fail after a concurrent change
//	shell     running the commands that users give to lock, render and register
package ctl

import (
	"io"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/shell"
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
	if len(args) == 1 && args[0] == shell.GuardName {
		return cmdline.PrintError(stderr, shell.Guard())
	}
	app := newApp(stdin, stdout, stderr)
	line, err := cmdline.Reorder(app, args)
	if err == nil {
		err = app.Run(line)
	}
	return cmdline.PrintError(stderr, err)
}

// App describes the command line, for the manual.
func App() *cli.App { return newApp(nil, io.Discard, io.Discard) }

func newApp(stdin io.Reader, stdout, stderr io.Writer) *cli.App {
	app := &cli.App{
		Name:                 "cleatctl",
		Usage:                "Manage a cleat cluster and its data",
		Version:              buildinfo.Describe(Version, Commit),
		Reader:               stdin,
		Writer:               stdout,
		ErrWriter:            stderr,
		Flags:                cmdline.GlobalFlags(),
		Before:               cmdline.ApplyEnvironment,
		HideHelpCommand:      true,
		EnableBashCompletion: true,
		ExitErrHandler:       func(*cli.Context, error) {}, // cmdline.PrintError decides the exit code
		OnUsageError:         cmdline.ExplainUsageError,
		Action:               unknownCommand,
	}
	app.DisableSliceFlagSeparator = true // keys may contain commas; see cmdline.CommaList
	addCommands(app, commandGroups())
	cmdline.FinishFlags(app.Flags)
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
	cmdline.AddSpellings(command)
	cmdline.FinishFlags(command.Flags)
	command.OnUsageError = cmdline.ExplainUsageError
	if len(command.Subcommands) > 0 {
		command.Action = unknownCommand
		command.CustomHelpTemplate = groupHelp
	} else if command.Action != nil {
		command.Action = connect.ExplainingOutages(command.Action)
	}
	for _, sub := range command.Subcommands {
		finish(sub)
	}
}

// unknownCommand shows the help of a command group, or rejects an unknown
// subcommand.
func unknownCommand(c *cli.Context) error {
	if word := c.Args().First(); word != "" {
		return cmdline.UnknownCommandError(c, word)
	}
	return cli.ShowSubcommandHelp(c)
}
