// SPDX-License-Identifier: Apache-2.0

package keys

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
)

func electCommand() *cli.Command {
	return &cli.Command{
		Name:      "elect",
		Usage:     "Take part in a leader election, or observe it",
		ArgsUsage: "NAME [PROPOSAL]",
		Description: `With PROPOSAL, waits until it is elected, prints the key, and leads until it is
interrupted. PROPOSAL is what observers see of the leader, such as its address. With -l,
prints the key and proposal of the current leader and of each new one. "cleatctl locks"
shows the leader and the candidates once.

A leader exits with code 1 when its key is deleted, or when the cluster confirms no
renewal for nine tenths of --ttl. To run a command only while leading, use "cleatctl lock".

Examples:
  cleatctl elect primary host1 --ttl 10
  cleatctl elect primary -l`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "listen", Aliases: []string{"l"}, Usage: "Observe the election without taking part"},
			&cmdline.SecondsFlag{Name: "ttl", Value: 60, Usage: "Elect the next candidate `SECONDS` after the leader has crashed"},
		},
		Action: elect,
	}
}

func elect(c *cli.Context) error {
	name, listen := c.Args().First(), c.Bool("listen")
	switch {
	case name == "" || c.NArg() > 2:
		return cmdline.Errorf("elect needs NAME, and PROPOSAL or -l")
	case c.NArg() == 1 && !listen:
		return cmdline.Errorf("elect needs a PROPOSAL to take part in the election, or -l to observe it")
	case c.NArg() == 2 && listen:
		return cmdline.Errorf("elect -l takes no PROPOSAL")
	}
	connect.AdviseFolder(c, name+"/")
	return withLease(c, func(ctx context.Context, h *heldLease) error {
		election := concurrency.NewElection(h.lease, name)
		if listen {
			return errors.Join(h.observe(ctx, election, name), h.release("the lease"))
		}
		return errors.Join(h.campaign(ctx, election, c.Args().Get(1)), h.release("election "+name))
	})
}

func (h *heldLease) observe(ctx context.Context, election *concurrency.Election, name string) error {
	watching, stop := context.WithCancel(ctx)
	defer stop()
	for leader := range election.Observe(watching) {
		if err := h.Out.Print(getResult((*pb.RangeResponse)(leader))); err != nil {
			return err
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	// Observe drops its error, so another read must find the cause.
	_, err := firstKey(h.Session, prefixSelection(name+"/"), 0)
	if err != nil {
		return fmt.Errorf("observe election %s: %w", name, err)
	}
	return errors.New("the connection was lost: run the command again")
}

func (h *heldLease) campaign(ctx context.Context, election *concurrency.Election, proposal string) error {
	err := h.queue(ctx, func(ctx context.Context) error { return election.Campaign(ctx, proposal) })
	if err != nil {
		return fmt.Errorf("wait to be elected: %w", err)
	}
	return h.hold(ctx, election.Key())
}
