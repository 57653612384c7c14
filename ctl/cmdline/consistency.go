// SPDX-License-Identifier: Apache-2.0

package cmdline

import (
	"strings"

	"github.com/urfave/cli/v2"
)

// ConsistencyFlag is the flag that [Serializable] reads.
func ConsistencyFlag() cli.Flag {
	return &cli.StringFlag{Name: "consistency", Value: "l", Usage: "Consistency `MODE`: l (linearizable), or s (serializable: faster, may be stale)"}
}

// Serializable reports whether --consistency allows a read without a quorum.
func Serializable(c *cli.Context) (bool, error) {
	switch strings.ToLower(c.String("consistency")) {
	case "l", "linearizable":
		return false, nil
	case "s", "serializable":
		return true, nil
	}
	return false, Errorf("invalid --consistency %q: use l or s", c.String("consistency"))
}
