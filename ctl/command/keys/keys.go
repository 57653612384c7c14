// SPDX-License-Identifier: Apache-2.0

// Package keys has cleatctl's key-value commands: they read, write and watch keys, browse
// them and their history, and hold leases and locks.
//
// Those that etcdctl has too take its flags and print its output, which test/session
// compares. The logic of undo is in package undo.
package keys

import "github.com/urfave/cli/v2"

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		putCommand(), getCommand(), delCommand(), txnCommand(), watchCommand(), historyCommand(), undoCommand(), leaseCommand(), lockCommand(), electCommand(),
		lsCommand(), duCommand(), grepCommand(), locksCommand(), watchersCommand(),
	}
}
