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
// package in internal/command, and no group imports another. They share these packages
// in internal, each of which imports only those above it:
//
//	cmdline   global flags, the order of arguments, usage errors
//	terminal  notes, prompts and progress
//	output    results in each format, and output files
//	failure   error messages with hints, and exit codes
//	grant     the advice after "permission denied"
//	connect   the choice of a member, the connection, and why it fails
//	timeline  revisions that are named by a time or a backup
//
// Other packages in internal each have a subject that few commands share:
//
//	activity, locks          clients' rates and lock queues, from the members' reports
//	clusterpin               keeping a long-running command with its cluster
//	edit                     the rules for a value that comes back from an editor
//	guarded                  writes that fail after a concurrent change
//	job                      running the command of lock, and stopping its descendants
//	keyfile, plan, linediff  a prefix as a file; the differences of keys, and of lines
//	kubeapi, kubevalue       calls to Kubernetes from a pod; decoding its objects
//	ui                       the web page and its server
//
// The packages directly below ctl hold the logic of the commands of their names.
//
// This is an implementation package. The supported Go API is client, cleattest
// and the protocols.
package ctl

import (
	"io"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/internal/cmdline"
	"github.com/cleatd/cleat/ctl/internal/connect"
	"github.com/cleatd/cleat/ctl/internal/failure"
	"github.com/cleatd/cleat/ctl/internal/job"
	"github.com/cleatd/cleat/internal/buildinfo"
	"github.com/cleatd/cleat/internal/duration"
)

// Version and Commit are this build's. The linker sets them, or package main.
var (
	Version = buildinfo.DefaultVersion
	Commit  = buildinfo.DefaultCommit
)

// Main runs one command line, args[0] being the program's name, and returns
// the process's exit code.
func Main(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	if len(args) == 1 && args[0] == job.GuardName {
		return failure.Print(stderr, job.Guard())
	}
	duration.ApplyTZ()
	app := newApp(stdin, stdout, stderr)
	line, err := cmdline.Reorder(app, args)
	if err == nil {
		err = app.Run(line)
	}
	return failure.Print(stderr, err)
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
		ExitErrHandler:       func(*cli.Context, error) {}, // failure.Print decides the exit code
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
