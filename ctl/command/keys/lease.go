// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/activity"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/internal/duration"
)

func leaseCommand() *cli.Command {
	return &cli.Command{
		Name:  "lease",
		Usage: "Manage leases, which delete their keys when they expire",
		Description: `Example:
  cleatctl lease grant 60
  cleatctl put /dc/beijing1 13557 --lease=694d5765fc71500b
  cleatctl lease keep-alive 694d5765fc71500b`,
		Subcommands: []*cli.Command{
			leaseGrantCommand(), leaseRevokeCommand(), leaseTimeToLiveCommand(), leaseListCommand(), leaseKeepAliveCommand(),
		},
	}
}

func leaseGrantCommand() *cli.Command {
	return &cli.Command{
		Name:      "grant",
		Usage:     "Create a lease",
		ArgsUsage: "TTL",
		Description: `Prints the lease ID, which "cleatctl put --lease" takes. TTL is in seconds, or a duration such as 5m.

Example:
  cleatctl lease grant 60`,
		Action: leaseGrant,
	}
}

func leaseGrant(c *cli.Context) error {
	if c.NArg() != 1 {
		return cmdline.Errorf("lease grant needs TTL, a number of seconds")
	}
	ttl, err := duration.Seconds(c.Args().First())
	if err != nil {
		return cmdline.Errorf("lease grant needs TTL, a number of seconds or a duration such as 5m, not %q", c.Args().First())
	}
	return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
		response, err := s.Grant(ctx, ttl)
		if err != nil {
			return fmt.Errorf("grant a lease: %w", err)
		}
		return s.Out.Print(output.Result{
			JSON:    response,
			Message: response.ResponseHeader, // the header alone, as etcdctl
			Simple:  output.OneLine("lease %016x granted with TTL(%ds)", response.ID, response.TTL),
			Fields:  func(p *output.Printer) { printLeaseTTL(p, response.ResponseHeader, response.ID, response.TTL) },
		})
	})
}

func printLeaseTTL(p *output.Printer, h *pb.ResponseHeader, id clientv3.LeaseID, ttl int64) {
	p.Header(h)
	p.Linef(`"ID" : %s`, p.Lease(int64(id)))
	p.Linef(`"TTL" : %d`, ttl)
}

func leaseRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "Revoke a lease and delete its keys",
		ArgsUsage: "[ID]",
		Description: `With --owner, which is for administrators, it revokes all leases that were granted to a
user. It counts them and their keys, and asks first. If it is interrupted, run it again.
"cleatctl lease list --long" shows who has leases.

Examples:
  cleatctl lease revoke 694d5765fc71500b
  cleatctl lease revoke --owner billing`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "owner", Usage: "Revoke all leases of `USER`, instead of one ID"},
			&cli.BoolFlag{Name: "yes", Usage: "With --owner, do not ask for confirmation"},
		},
		Action: func(c *cli.Context) error {
			if c.IsSet("owner") {
				return leaseRevokeOwned(c)
			}
			return connect.ActionWith(output.KeyFormats, connect.Choose, leaseArgument, leaseRevoke)(c)
		},
	}
}

func leaseRevoke(ctx context.Context, s *connect.Session, id clientv3.LeaseID) error {
	response, err := s.Revoke(ctx, id)
	if err != nil {
		return fmt.Errorf("revoke lease %016x: %w", uint64(id), err)
	}
	return s.Out.PrintHeaderOnly((*pb.LeaseRevokeResponse)(response), "lease %016x revoked", id)
}

func leaseArgument(c *cli.Context) (clientv3.LeaseID, error) {
	if c.NArg() != 1 {
		return 0, cmdline.Errorf("%s needs one lease ID, as lease grant and lease list print it", cmdline.CommandPath(c))
	}
	return leaseID(c.Args().First())
}

func leaseTimeToLiveCommand() *cli.Command {
	return &cli.Command{
		Name:      "timetolive",
		Usage:     "Show the remaining time of a lease",
		ArgsUsage: "ID",
		Description: `Example:
  cleatctl lease timetolive 694d5765fc71500b --keys`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "keys", Usage: "Print the keys attached to the lease"}},
		Action: connect.ActionWith(output.KeyFormats, connect.Choose, leaseArgument, leaseTimeToLive),
	}
}

func leaseTimeToLive(ctx context.Context, s *connect.Session, id clientv3.LeaseID) error {
	var options []clientv3.LeaseOption
	if s.CLI.Bool("keys") {
		options = append(options, clientv3.WithAttachedKeys())
	}
	response, err := s.TimeToLive(ctx, id, options...)
	if err != nil {
		return err
	}
	return s.Out.Print(timeToLiveResult(response, s.CLI.Bool("keys")))
}

func timeToLiveResult(r *clientv3.LeaseTimeToLiveResponse, keys bool) output.Result {
	return output.Result{
		JSON:    r,
		Message: r.ResponseHeader,
		Simple: func(p *output.Printer) {
			if r.GrantedTTL == 0 && r.TTL == -1 {
				p.Linef("lease %016x already expired", r.ID)
				return
			}
			text := fmt.Sprintf("lease %016x granted with TTL(%ds), remaining(%ds)", r.ID, r.GrantedTTL, r.TTL)
			if keys {
				text += fmt.Sprintf(", attached keys(%s)", r.Keys)
			}
			p.Linef("%s", text)
		},
		Fields: func(p *output.Printer) {
			printLeaseTTL(p, r.ResponseHeader, r.ID, r.TTL)
			p.Linef(`"GrantedTTL" : %d`, r.GrantedTTL)
			for _, key := range r.Keys {
				p.Linef(`"Key" : %q`, key)
			}
		},
	}
}

func leaseListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List active leases",
		Description: `With --long, which is for administrators, USER is the lease's owner, who was granted it.
ADDRESS is where that user has last granted or renewed it, if a member remembers that.

Examples:
  cleatctl lease list
  cleatctl lease list --long`,
		Flags: []cli.Flag{&cli.BoolFlag{Name: "long", Usage: "Show the TTL, the owner and the keys of each lease"}},
		Action: cmdline.WithoutArguments(func(c *cli.Context) error {
			if c.Bool("long") {
				return connect.Run(c, output.ListFormats, connect.Choose, connect.TimeoutOr(c, listingTimeout), leaseListLong)
			}
			return connect.WithSession(c, output.KeyFormats, leaseList)
		}),
	}
}

func leaseList(ctx context.Context, s *connect.Session) error {
	response, err := s.Leases(ctx)
	if err != nil {
		return err
	}
	return s.Out.Print(output.Result{
		JSON:    response,
		Message: response.ResponseHeader,
		Simple: func(p *output.Printer) {
			p.Linef("found %d leases", len(response.Leases))
			for _, lease := range response.Leases {
				p.Linef("%016x", lease.ID)
			}
		},
		Fields: func(p *output.Printer) {
			p.Header(response.ResponseHeader)
			for _, lease := range response.Leases {
				p.Linef(`"ID" : %s`, p.Lease(int64(lease.ID)))
			}
		},
	})
}

func leaseListLong(ctx context.Context, s *connect.Session) error {
	list, err := activity.Leases(ctx, s.ActiveConnection(), 0)
	if err != nil {
		return err
	}
	rows := output.Table{{"ID", "TTL", "REMAINING", "USER", "ADDRESS", "KEYS", "FIRST KEYS"}}
	for _, l := range list.Leases {
		rows = append(rows, []string{l.ID, output.SecondsCell(l.TTL), output.SecondsCell(l.Remaining), l.Owner.User, l.Owner.Location(), fmt.Sprint(l.KeyCount), strings.Join(l.Keys, " ")})
	}
	return printListing(s, "leases", list, rows, 0, list.Missing)
}

func leaseKeepAliveCommand() *cli.Command {
	return &cli.Command{
		Name:      "keep-alive",
		Usage:     "Renew a lease until the command is stopped",
		ArgsUsage: "ID",
		Description: `Prints a line for each renewal. The command exits when the lease has expired or was
revoked, and fails if a renewal is refused. After the command is stopped, the lease
expires after its TTL.

Examples:
  cleatctl lease keep-alive 694d5765fc71500b
  cleatctl lease keep-alive 694d5765fc71500b --once`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "once", Usage: "Renew the lease once and exit"}},
		Action: leaseKeepAlive,
	}
}

func leaseKeepAlive(c *cli.Context) error {
	id, err := leaseArgument(c)
	if err != nil {
		return err
	}
	if c.Bool("once") {
		return connect.WithSession(c, output.KeyFormats, func(ctx context.Context, s *connect.Session) error {
			response, err := s.KeepAliveOnce(ctx, id)
			if err != nil {
				return err
			}
			return s.Out.Print(keepAliveResult(response))
		})
	}
	return connect.WithConnection(c, output.KeyFormats, connect.Choose, func(_ context.Context, s *connect.Session) error {
		return keepRenewing(s, id)
	})
}

// keepRenewing keeps a lease alive until it is gone. etcd's client hides why its stream renews
// nothing, so a single renewal finds the reason.
func keepRenewing(s *connect.Session, id clientv3.LeaseID) error {
	for {
		responses, err := s.KeepAlive(s.CLI.Context, id)
		if err != nil {
			return err
		}
		if err := printRenewals(s, id, responses); err != nil {
			return err
		}
		// The client also gives up when no member responds, while the lease may live on.
		err = renewOnce(s, id)
		switch gone := errors.Is(err, rpctypes.ErrLeaseNotFound); {
		case gone && s.Out.Format == output.SimpleFormat:
			return s.Out.Printf("lease %016x expired or revoked.", id)
		case gone:
			return nil
		case err != nil && cmdline.IsUnserved(err):
			return cmdline.Explained(err)
		case err != nil:
			return err
		}
	}
}

// printRenewals returns when responses is closed, or the user may not renew the lease.
func printRenewals(s *connect.Session, id clientv3.LeaseID, responses <-chan *clientv3.LeaseKeepAliveResponse) error {
	var interval time.Duration // of the client's renewals
	for {
		select {
		case response, ok := <-responses:
			if !ok {
				return nil
			}
			if err := s.Out.Print(keepAliveResult(response)); err != nil {
				return err
			}
			interval = time.Duration(response.TTL) * time.Second / 3
		case <-time.After(interval + s.CLI.Duration("command-timeout")):
			err := renewOnce(s, id)
			if errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrAuthFailed) {
				return err
			}
		}
	}
}

func renewOnce(s *connect.Session, id clientv3.LeaseID) error {
	ctx, cancel := connect.WithTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	response, err := s.KeepAliveOnce(ctx, id)
	if err != nil {
		return fmt.Errorf("lease %016x was not renewed, and may expire: %w", id, err)
	}
	return s.Out.Print(keepAliveResult(response))
}

func keepAliveResult(r *clientv3.LeaseKeepAliveResponse) output.Result {
	return output.Result{
		JSON:    r,
		Message: r.ResponseHeader,
		Simple:  output.OneLine("lease %016x keepalived with TTL(%d)", r.ID, r.TTL),
		Fields:  func(p *output.Printer) { printLeaseTTL(p, r.ResponseHeader, r.ID, r.TTL) },
	}
}
