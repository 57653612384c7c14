// SPDX-License-Identifier: Apache-2.0

// Package members has cleatctl's cluster commands: they show the state of the members, and
// change who is a member.
//
// The members decide whether a change is safe; a command sends the request, waits for the
// outcome and explains a refusal. The logic of doctor, top and ui is in the packages of
// these names.
package members

import "github.com/urfave/cli/v2"

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		statusCommand(), topCommand(), uiCommand(), doctorCommand(), endpointCommand(), memberCommand(),
		initCommand(), inviteCommand(), joinCommand(), moveLeaderCommand(), maintainCommand(), recoverCommand(), keptCommand(),
	}
}
