// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func downgradeCommand() *cli.Command {
	return &cli.Command{
		Name:  "downgrade",
		Usage: "Manage the downgrade of an etcd cluster",
		Description: `For scripts written for etcd. A cleat member rejects every target version.

Example:
  cleatctl downgrade validate 3.6`,
		Subcommands: []*cli.Command{
			downgradeTo("validate", "Check whether the cluster can be downgraded to a version", clientv3.DowngradeValidate),
			downgradeTo("enable", "Start a downgrade to a version", clientv3.DowngradeEnable),
			{
				Name:  "cancel",
				Usage: "Cancel a downgrade",
				Description: `Example:
  cleatctl downgrade cancel`,
				Action: withoutArguments(func(c *cli.Context) error { return downgrade(c, clientv3.DowngradeCancel, "") }),
			},
		},
	}
}

func downgradeTo(name, usage string, action clientv3.DowngradeAction) *cli.Command {
	return &cli.Command{
		Name:      name,
		Usage:     usage,
		ArgsUsage: "VERSION",
		Description: `Example:
  cleatctl downgrade ` + name + ` 3.6`,
		Action: func(c *cli.Context) error {
			if c.NArg() != 1 || c.Args().First() == "" {
				return usageErrorf("%s needs VERSION, such as 3.6", commandPath(c))
			}
			return downgrade(c, action, c.Args().First())
		},
	}
}

func downgrade(c *cli.Context, action clientv3.DowngradeAction, version string) error {
	return withSession(c, headerFormats, func(ctx context.Context, s *session) error {
		reply, err := s.Downgrade(ctx, action, version)
		if err != nil {
			return fmt.Errorf("%s: %w", commandPath(c), err)
		}
		r := (*pb.DowngradeResponse)(reply)
		return s.out.print(printable{message: r, simple: func(p *printer) {
			p.linef("Downgrade %s success, cluster version %s", c.Command.Name, r.GetVersion())
		}})
	})
}
