// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package members

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/ctl/doctor"
)

// On other systems, where no member runs, the commands that need one only say so.

func doctorCommand() *cli.Command {
	return linuxOnly("doctor", "Diagnose problems of this machine and its member (Linux only)")
}

func examiner(*cli.Context) func(context.Context) doctor.Findings { return nil }

func topCommand() *cli.Command {
	return linuxOnly("top", "Show live request rates and resource use of all members (Linux only)")
}

func maintainCommand() *cli.Command {
	return linuxOnly("maintain", "Run a reboot or other maintenance when the cluster can spare this member (Linux only)")
}

func linuxOnly(name, usage string) *cli.Command {
	return &cli.Command{
		Name:  name,
		Usage: usage,
		Description: `Example:
  cleatctl ` + name,
		Action: func(*cli.Context) error {
			return fmt.Errorf("%s needs a member on this machine, and members run on Linux: run it there", name)
		},
	}
}
