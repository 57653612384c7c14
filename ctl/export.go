// SPDX-License-Identifier: Apache-2.0

package ctl

import "github.com/urfave/cli/v2"

func fileCommands() []*cli.Command { return nil }
