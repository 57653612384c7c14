// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"errors"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"
)

func defragCommand() *cli.Command {
	return &cli.Command{
		Name:  "defrag",
		Usage: "Defragment the storage of etcd members (cleat members need none)",
		Description: `For scripts written for etcd. A cleat member has nothing to defragment and responds
immediately. An etcd member serves no requests while it defragments, so members are
defragmented one at a time.

Example:
  cleatctl defrag --cluster`,
		Flags:  []cli.Flag{clusterFlag()},
		Action: withoutArguments(printingAction(anyFormat, defrag)),
	}
}

type defragmented struct {
	Endpoint string `json:"endpoint"`
	Took     string `json:"took"`
}

func defrag(c *cli.Context, out *printer) error {
	ctx, cancel := withTimeout(c.Context, c)
	defer cancel()
	all, err := membersFromFlags(ctx, c)
	if err != nil {
		return err
	}
	var failed []error
	for _, each := range all {
		took, err := each.defragment(c)
		if err != nil {
			failed = append(failed, fmt.Errorf("defragment %s: %w", each.endpoint, err))
			continue
		}
		if err := out.printLine(defragmented{each.endpoint, took.String()}, "Finished defragmenting etcd member[%s]. took %s", each.endpoint, took); err != nil {
			return err
		}
	}
	return errors.Join(failed...)
}

// defragment sends the request to one member. Each member has the whole
// --command-timeout.
func (p memberEndpoint) defragment(c *cli.Context) (time.Duration, error) {
	s, err := p.connect(c)
	if err != nil {
		return 0, err
	}
	defer s.Close()
	ctx, cancel := withTimeout(c.Context, c)
	defer cancel()
	start := time.Now()
	_, err = s.Defragment(ctx, p.dialer.endpoints[0])
	return time.Since(start), err
}
