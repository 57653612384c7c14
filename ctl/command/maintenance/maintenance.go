// SPDX-License-Identifier: Apache-2.0

// Package maintenance has cleatctl's maintenance commands: they save and restore backups,
// compact the history, copy keys between clusters, and test a cluster's performance.
//
// None of them opens a data directory: "snapshot restore" runs cleatd for that. The logic
// of follow is in package follow.
package maintenance

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

// Commands returns the commands in the order of the help.
func Commands() []*cli.Command {
	return []*cli.Command{
		snapshotCommand(), backupCommand(), compactionCommand(), alarmCommand(), followCommand(), unfenceCommand(),
		makeMirrorCommand(), checkCommand(), defragCommand(), downgradeCommand(),
	}
}

func compactionCommand() *cli.Command {
	return &cli.Command{
		Name:      "compaction",
		Usage:     "Compact the key history up to a revision",
		ArgsUsage: "REVISION",
		Description: `Current values are kept. Values that were overwritten or deleted before REVISION can
no longer be read or watched, and their space is reused.

Examples:
  cleatctl compaction 1200 --physical
  cleatctl compaction --at '1 hour ago'`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "physical", Usage: "Wait until the old revisions are removed from disk"},
			&cli.StringFlag{Name: "at", Usage: "Compact up to `TIME` or a revision, instead of REVISION"},
		},
		Action: compact,
	}
}

func compact(c *cli.Context) error {
	point, err := connect.PointFromFlag(c, "at")
	if err != nil {
		return err
	}
	revision, err := strconv.ParseInt(c.Args().First(), 10, 64)
	byArgument := point == nil && err == nil && c.NArg() == 1
	byFlag := point != nil && c.NArg() == 0
	if !byArgument && !byFlag {
		return cmdline.Errorf("compaction needs a REVISION number, or --at TIME instead")
	}
	var options []clientv3.CompactOption
	if c.Bool("physical") {
		options = append(options, clientv3.WithCompactPhysical())
	}
	return connect.WithSession(c, output.AnyFormat, func(ctx context.Context, s *connect.Session) error {
		if byFlag {
			at, err := connect.Locate(ctx, s, point)
			if err != nil {
				return err
			}
			revision = at.Revision
		}
		response, err := s.Compact(ctx, revision, options...)
		if err != nil {
			return err
		}
		return s.Out.PrintLine((*pb.CompactionResponse)(response), "compacted revision %d", revision)
	})
}

func alarmCommand() *cli.Command {
	return &cli.Command{
		Name:  "alarm",
		Usage: "List and disarm alarms",
		Description: `NOSPACE means that a disk or quota is full, and clears itself once there is space
again. CORRUPT means that the data of the members differs.

Example:
  cleatctl alarm list
  cleatctl alarm disarm`,
		Subcommands: []*cli.Command{
			{
				Name:  "list",
				Usage: "List alarms",
				Description: `Example:
  cleatctl alarm list`,
				Action: connect.Action(output.KeyFormats, connect.Choose, alarmList),
			},
			{
				Name:  "disarm",
				Usage: "Disarm all alarms",
				Description: `Prints the disarmed alarms. A member whose disk is still full keeps its alarm.

Example:
  cleatctl alarm disarm`,
				Action: connect.Action(output.KeyFormats, connect.Choose, alarmDisarm),
			},
		},
	}
}

func alarmList(ctx context.Context, s *connect.Session) error {
	response, err := s.AlarmList(ctx)
	if err != nil {
		return fmt.Errorf("list the alarms: %w", err)
	}
	if len(response.Alarms) == 0 && terminal.StderrIsTerminal(s.CLI) {
		terminal.Note(s.CLI, "no alarms")
	}
	return s.Out.Print(alarmResult((*pb.AlarmResponse)(response)))
}

func alarmDisarm(ctx context.Context, s *connect.Session) error {
	response, err := s.AlarmDisarm(ctx, &clientv3.AlarmMember{}) // all alarms of all members
	if err != nil {
		return fmt.Errorf("disarm the alarms: %w", err)
	}
	if len(response.Alarms) == 0 && terminal.StderrIsTerminal(s.CLI) {
		terminal.Note(s.CLI, "no alarm was disarmed")
	}
	return s.Out.Print(alarmResult((*pb.AlarmResponse)(response)))
}

func alarmResult(r *pb.AlarmResponse) output.Result {
	return output.Result{
		Message: r,
		Simple: func(p *output.Printer) {
			for _, each := range r.GetAlarms() {
				p.Linef("memberID:%d alarm:%s", each.GetMemberID(), each.GetAlarm())
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(r.GetHeader())
			for _, each := range r.GetAlarms() {
				p.Linef(`"MemberID" : %s`, p.ID(each.GetMemberID()))
				p.Linef(`"AlarmType" : %s`, each.GetAlarm())
				p.Linef("")
			}
		},
	}
}

func defragCommand() *cli.Command {
	return &cli.Command{
		Name:  "defrag",
		Usage: "Defragment the storage of etcd members (cleat members need none)",
		Description: `For scripts written for etcd. A cleat member has nothing to defragment and responds
immediately. An etcd member serves no requests while it defragments, so members are
defragmented one at a time.

Example:
  cleatctl defrag --cluster`,
		Flags:  []cli.Flag{connect.ClusterFlag()},
		Action: cmdline.WithoutArguments(output.Action(output.AnyFormat, defrag)),
	}
}

type defragmented struct {
	Endpoint string `json:"endpoint"`
	Took     string `json:"took"`
}

func defrag(c *cli.Context, out *output.Printer) error {
	d, err := connect.Select(c, connect.Choose)
	if err != nil {
		return err
	}
	ctx, cancel := connect.WithTimeout(c.Context, c)
	defer cancel()
	all, err := connect.Endpoints(ctx, c, d)
	if err != nil {
		return err
	}
	var failed []error
	for _, each := range all {
		took, err := defragmentMember(each, c)
		if err != nil {
			failed = append(failed, fmt.Errorf("defragment %s: %w", each.URL, err))
			continue
		}
		if err := out.PrintLine(defragmented{each.URL, took.String()}, "Finished defragmenting etcd member[%s]. took %s", each.URL, took); err != nil {
			return err
		}
	}
	return errors.Join(failed...)
}

// defragmentMember sends the request to one member. Each member has the whole
// --command-timeout.
func defragmentMember(p connect.Endpoint, c *cli.Context) (time.Duration, error) {
	s, err := p.Connect(c)
	if err != nil {
		return 0, err
	}
	defer s.Close()
	ctx, cancel := connect.WithTimeout(c.Context, c)
	defer cancel()
	start := time.Now()
	_, err = s.Defragment(ctx, p.Dialer.Endpoints[0])
	return time.Since(start), err
}

func downgradeCommand() *cli.Command {
	return &cli.Command{
		Name:  "downgrade",
		Usage: "Manage the downgrade of an etcd cluster",
		Description: `For scripts written for etcd. A cleat member rejects every target version, because it
needs no preparation: install the older cleat on one machine after the other. That
version must support the cluster's data format, which "cleatctl status" shows.

Example:
  cleatctl downgrade validate 3.6`,
		Subcommands: []*cli.Command{
			downgradeTo("validate", "Check whether etcd can be downgraded to a version", clientv3.DowngradeValidate),
			downgradeTo("enable", "Start a downgrade of etcd to a version", clientv3.DowngradeEnable),
			{
				Name:  "cancel",
				Usage: "Cancel a downgrade of etcd",
				Description: `Example:
  cleatctl downgrade cancel`,
				Action: cmdline.WithoutArguments(func(c *cli.Context) error { return downgrade(c, clientv3.DowngradeCancel, "") }),
			},
		},
	}
}

func downgradeTo(name, usage string, action clientv3.DowngradeAction) *cli.Command {
	return &cli.Command{
		Name:      name,
		Usage:     usage,
		ArgsUsage: "VERSION",
		Description: `For etcd only. To downgrade cleat, install the older version on one machine after the
other; "cleatctl downgrade --help" says when that is possible.

Example:
  cleatctl downgrade ` + name + ` 3.6`,
		Action: func(c *cli.Context) error {
			if c.NArg() != 1 || c.Args().First() == "" {
				return cmdline.Errorf("%s needs VERSION, such as 3.6", cmdline.CommandPath(c))
			}
			return downgrade(c, action, c.Args().First())
		},
	}
}

func downgrade(c *cli.Context, action clientv3.DowngradeAction, version string) error {
	return connect.WithSession(c, output.HeaderFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Downgrade(ctx, action, version)
		if err != nil {
			return fmt.Errorf("%s: %w", cmdline.CommandPath(c), err)
		}
		r := (*pb.DowngradeResponse)(response)
		return s.Out.Print(output.Result{Message: r, Simple: func(p *output.Printer) {
			p.Linef("Downgrade %s success, cluster version %s", c.Command.Name, r.GetVersion())
		}})
	})
}
