// SPDX-License-Identifier: Apache-2.0

// Package files has cleatctl's file and service commands: they export, compare, apply and
// edit a prefix as a file, and pass keys on to programs, configuration files and DNS.
//
// Package keyfile has the file formats, and plan the differences. Every write goes through
// a plan.Writer, and so fails after a concurrent change. The logic of render and register
// is in the packages of these names.
package files

import "github.com/urfave/cli/v2"

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		exportCommand(), diffCommand(), applyCommand(), editCommand(), execCommand(), renderCommand(), registerCommand(),
	}
}
