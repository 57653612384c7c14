// SPDX-License-Identifier: Apache-2.0

package maintenance

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
)

func unfenceCommand() *cli.Command {
	return &cli.Command{
		Name:      "unfence",
		Usage:     "Lift the fence that a take-over has left in this cluster",
		ArgsUsage: " ",
		Description: `cleatctl follow --take-over fences the cluster that it takes over from. If that command
was killed, run it again to finish the take-over. To abandon it instead, run unfence at
the fenced cluster, which then serves its clients again. If the take-over had closed it,
it raises its revision and compacts its history, as after a recovery.

First check with cleatctl status that the other cluster still follows this one, or is
stopped for good. Otherwise both accept writes, which cannot be merged.

Example:
  cleatctl unfence`,
		Flags:  []cli.Flag{&cli.BoolFlag{Name: "yes", Usage: "Do not ask for confirmation"}},
		Action: cmdline.WithoutArguments(unfence),
	}
}

func unfence(c *cli.Context) error {
	fence, err := requestFence(c, &admin.FenceRequest{})
	switch {
	case status.Code(err) == codes.Unimplemented:
		return errors.New("the fence of etcd, and of cleat before data format 11, is an alarm: see cleatctl alarm list")
	case err != nil:
		return fmt.Errorf("ask for the fence: %w", err)
	case fence.Successor == 0:
		terminal.Note(c, "this cluster is not fenced; a take-over before its upgrade has left an alarm instead: see cleatctl alarm list")
		return nil
	}
	if !c.Bool("yes") {
		question := fmt.Sprintf("If cluster %x has taken over, both clusters will accept writes", fence.Successor)
		if fence.Closed {
			question += ". This one will lack the other's writes, and compact its history"
		}
		if err := terminal.Confirm(c, question); err != nil {
			return err
		}
	}
	fence, err = requestFence(c, &admin.FenceRequest{Action: admin.FenceRequest_FORCE_LIFT, Successor: fence.Successor})
	switch {
	case err != nil:
		return fmt.Errorf("lift the fence: %w", err)
	case fence.Successor != 0:
		return fmt.Errorf("cluster %x has raised another fence meanwhile", fence.Successor)
	}
	_, err = fmt.Fprintln(c.App.Writer, "The fence is lifted: this cluster accepts writes again")
	return err
}

// requestFence has a session of its own, whose timeout does not include the confirmation.
func requestFence(c *cli.Context, r *admin.FenceRequest) (fence *admin.FenceResponse, err error) {
	err = connect.WithSession(c, output.AnyFormat, func(ctx context.Context, s *connect.Session) (err error) {
		fence, err = admin.NewSourceClient(s.ActiveConnection()).Fence(ctx, r)
		return err
	})
	return fence, err
}
