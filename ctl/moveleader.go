// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

func moveLeaderCommand() *cli.Command {
	return &cli.Command{
		Name:      "move-leader",
		Usage:     "Transfer leadership to another member",
		ArgsUsage: "ID",
		Description: `The request goes to the leader if it is among --endpoints, otherwise to the first
endpoint. A leader that is stopped transfers its leadership by itself.

Example:
  cleatctl move-leader 8211f1d0f64f3269`,
		Action: moveLeader,
	}
}

func moveLeader(c *cli.Context) error {
	target, err := memberID(c)
	if err != nil {
		return err
	}
	out, err := newPrinter(c, keyFormats)
	if err != nil {
		return err
	}
	d, err := chooseDialer(c)
	if err != nil {
		return err
	}
	d.remember(c)
	ctx, cancel := withTimeout(c.Context, c)
	defer cancel()
	s, leader, err := findLeader(ctx, c, d)
	if err != nil {
		return err
	}
	defer s.Close()
	reply, err := s.MoveLeader(ctx, target)
	if err != nil {
		return fmt.Errorf("move leadership from %x to %x: %w", leader, target, err)
	}
	return out.printHeaderOnly((*pb.MoveLeaderResponse)(reply), "Leadership transferred from %x to %x", leader, target)
}

// findLeader opens a session with the leader. If the leader is not among the
// endpoints, it uses the first member that knows the leader.
func findLeader(ctx context.Context, c *cli.Context, d dialer) (s *session, leader uint64, err error) {
	var failed []error
	for _, endpoint := range d.endpoints {
		next, status, err := askStatus(ctx, c, d.member(endpoint))
		if err != nil {
			failed = append(failed, err)
			continue
		}
		leads := status.GetLeader() == status.GetHeader().GetMemberId()
		if !leads && (s != nil || status.GetLeader() == 0) {
			next.Close()
			continue
		}
		if s != nil {
			s.Close()
		}
		if s, leader = next, status.GetLeader(); leads {
			break
		}
	}
	if s == nil {
		failed = append(failed, fmt.Errorf("no member that responds knows a leader: %w", rpctypes.ErrNoLeader))
		return nil, 0, errors.Join(failed...)
	}
	return s, leader, nil
}

func askStatus(ctx context.Context, c *cli.Context, p memberEndpoint) (*session, *pb.StatusResponse, error) {
	s, err := p.connect(c)
	if err != nil {
		return nil, nil, fmt.Errorf("get the status of %s: %w", p.endpoint, err)
	}
	status, err := s.Status(ctx, p.dialer.endpoints[0])
	if err != nil {
		s.Close()
		return nil, nil, fmt.Errorf("get the status of %s: %w", p.endpoint, err)
	}
	return s, (*pb.StatusResponse)(status), nil
}
