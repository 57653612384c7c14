// SPDX-License-Identifier: Apache-2.0

package ctl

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

	"github.com/cleatd/cleat/ctl/internal/activity"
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
		return usageErrorf("lease grant needs TTL, a number of seconds")
	}
	ttl, err := duration.Seconds(c.Args().First())
	if err != nil {
		return usageErrorf("lease grant needs TTL, a number of seconds or a duration such as 5m, not %q", c.Args().First())
	}
	return withSession(c, keyFormats, func(ctx context.Context, s *session) error {
		reply, err := s.Grant(ctx, ttl)
		if err != nil {
			return fmt.Errorf("grant a lease: %w", err)
		}
		return s.out.print(printable{
			json:    reply,
			message: reply.ResponseHeader, // the header alone, as etcdctl
			simple:  oneLine("lease %016x granted with TTL(%ds)", reply.ID, reply.TTL),
			fields:  func(p *printer) { p.leaseTTL(reply.ResponseHeader, reply.ID, reply.TTL) },
		})
	})
}

func (p *printer) leaseTTL(h *pb.ResponseHeader, id clientv3.LeaseID, ttl int64) {
	p.header(h)
	p.linef(`"ID" : %s`, p.lease(int64(id)))
	p.linef(`"TTL" : %d`, ttl)
}

func leaseRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "Revoke a lease and delete its keys",
		ArgsUsage: "ID",
		Description: `Example:
  cleatctl lease revoke 694d5765fc71500b`,
		Action: requestAction(keyFormats, chooseDialer, leaseArgument, leaseRevoke),
	}
}

func leaseRevoke(ctx context.Context, s *session, id clientv3.LeaseID) error {
	reply, err := s.Revoke(ctx, id)
	if err != nil {
		return fmt.Errorf("revoke lease %016x: %w", uint64(id), err)
	}
	return s.out.printHeaderOnly((*pb.LeaseRevokeResponse)(reply), "lease %016x revoked", id)
}

func leaseArgument(c *cli.Context) (clientv3.LeaseID, error) {
	if c.NArg() != 1 {
		return 0, usageErrorf("%s needs one lease ID, as lease grant and lease list print it", commandPath(c))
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
		Action: requestAction(keyFormats, chooseDialer, leaseArgument, leaseTimeToLive),
	}
}

func leaseTimeToLive(ctx context.Context, s *session, id clientv3.LeaseID) error {
	var options []clientv3.LeaseOption
	if s.c.Bool("keys") {
		options = append(options, clientv3.WithAttachedKeys())
	}
	reply, err := s.TimeToLive(ctx, id, options...)
	if err != nil {
		return err
	}
	return s.out.print(timeToLiveAnswer(reply, s.c.Bool("keys")))
}

func timeToLiveAnswer(r *clientv3.LeaseTimeToLiveResponse, keys bool) printable {
	return printable{
		json:    r,
		message: r.ResponseHeader,
		simple: func(p *printer) {
			if r.GrantedTTL == 0 && r.TTL == -1 {
				p.linef("lease %016x already expired", r.ID)
				return
			}
			text := fmt.Sprintf("lease %016x granted with TTL(%ds), remaining(%ds)", r.ID, r.GrantedTTL, r.TTL)
			if keys {
				text += fmt.Sprintf(", attached keys(%s)", r.Keys)
			}
			p.linef("%s", text)
		},
		fields: func(p *printer) {
			p.leaseTTL(r.ResponseHeader, r.ID, r.TTL)
			p.linef(`"GrantedTTL" : %d`, r.GrantedTTL)
			for _, key := range r.Keys {
				p.linef(`"Key" : %q`, key)
			}
		},
	}
}

func leaseListCommand() *cli.Command {
	return &cli.Command{
		Name:  "list",
		Usage: "List active leases",
		Description: `With --long, which is for administrators, USER and ADDRESS name the client that has
last granted or renewed the lease.

Examples:
  cleatctl lease list
  cleatctl lease list --long`,
		Flags: []cli.Flag{&cli.BoolFlag{Name: "long", Usage: "Show the TTL, the owner and the keys of each lease"}},
		Action: withoutArguments(func(c *cli.Context) error {
			if c.Bool("long") {
				return runSession(c, listFormats, chooseDialer, timeoutOr(c, listingTimeout), leaseListLong)
			}
			return withSession(c, keyFormats, leaseList)
		}),
	}
}

func leaseList(ctx context.Context, s *session) error {
	reply, err := s.Leases(ctx)
	if err != nil {
		return err
	}
	return s.out.print(printable{
		json:    reply,
		message: reply.ResponseHeader,
		simple: func(p *printer) {
			p.linef("found %d leases", len(reply.Leases))
			for _, lease := range reply.Leases {
				p.linef("%016x", lease.ID)
			}
		},
		fields: func(p *printer) {
			p.header(reply.ResponseHeader)
			for _, lease := range reply.Leases {
				p.linef(`"ID" : %s`, p.lease(int64(lease.ID)))
			}
		},
	})
}

func leaseListLong(ctx context.Context, s *session) error {
	list, err := activity.Leases(ctx, s.ActiveConnection(), 0)
	if err != nil {
		return err
	}
	rows := table{{"ID", "TTL", "REMAINING", "USER", "ADDRESS", "KEYS", "FIRST KEYS"}}
	for _, l := range list.Leases {
		rows = append(rows, []string{l.ID, secondsCell(l.TTL), secondsCell(l.Remaining), l.Owner.User, l.Owner.Location(), fmt.Sprint(l.KeyCount), strings.Join(l.Keys, " ")})
	}
	return s.printListing("leases", list, rows, 0, list.Missing)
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
		return withSession(c, keyFormats, func(ctx context.Context, s *session) error {
			reply, err := s.KeepAliveOnce(ctx, id)
			if err != nil {
				return err
			}
			return s.out.print(keepAliveAnswer(reply))
		})
	}
	return withConnection(c, keyFormats, chooseDialer, func(_ context.Context, s *session) error {
		return s.renew(id)
	})
}

// renew keeps a lease alive until it is gone. etcd's client hides why its stream renews
// nothing, so a single renewal finds the reason.
func (s *session) renew(id clientv3.LeaseID) error {
	for {
		replies, err := s.KeepAlive(s.c.Context, id)
		if err != nil {
			return err
		}
		if err := s.printRenewals(id, replies); err != nil {
			return err
		}
		// The client also gives up when no member responds, while the lease may live on.
		err = s.renewOnce(id)
		switch gone := errors.Is(err, rpctypes.ErrLeaseNotFound); {
		case gone && s.out.format == simpleFormat:
			return s.out.printf("lease %016x expired or revoked.", id)
		case gone:
			return nil
		case err != nil && isUnserved(err):
			return explained(err)
		case err != nil:
			return err
		}
	}
}

// printRenewals returns when replies is closed, or the user may not renew the lease.
func (s *session) printRenewals(id clientv3.LeaseID, replies <-chan *clientv3.LeaseKeepAliveResponse) error {
	var interval time.Duration // of the client's renewals
	for {
		select {
		case reply, ok := <-replies:
			if !ok {
				return nil
			}
			if err := s.out.print(keepAliveAnswer(reply)); err != nil {
				return err
			}
			interval = time.Duration(reply.TTL) * time.Second / 3
		case <-time.After(interval + s.c.Duration("command-timeout")):
			err := s.renewOnce(id)
			if errors.Is(err, rpctypes.ErrPermissionDenied) || errors.Is(err, rpctypes.ErrUserEmpty) || errors.Is(err, rpctypes.ErrAuthFailed) {
				return err
			}
		}
	}
}

func (s *session) renewOnce(id clientv3.LeaseID) error {
	ctx, cancel := withTimeout(s.c.Context, s.c)
	defer cancel()
	reply, err := s.KeepAliveOnce(ctx, id)
	if err != nil {
		return fmt.Errorf("lease %016x was not renewed, and may expire: %w", id, err)
	}
	return s.out.print(keepAliveAnswer(reply))
}

func keepAliveAnswer(r *clientv3.LeaseKeepAliveResponse) printable {
	return printable{
		json:    r,
		message: r.ResponseHeader,
		simple:  oneLine("lease %016x keepalived with TTL(%d)", r.ID, r.TTL),
		fields:  func(p *printer) { p.leaseTTL(r.ResponseHeader, r.ID, r.TTL) },
	}
}
