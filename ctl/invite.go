// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"context"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"

	"github.com/cleatd/cleat/admin"
)

func inviteCommand() *cli.Command {
	return &cli.Command{
		Name:  "invite",
		Usage: "Print the command with which another machine joins the cluster",
		Description: `Run it on a member that other machines can reach (settings "listen-peer" and
"advertise"); it uses the Unix socket. Then run the printed command on the new machine,
whose member must have no data. The command contains a secret token; the cluster stores
only its hash.

Examples:
  cleatctl invite
  cleatctl invite --uses 2 --ttl 10m
  cleatctl invite --learner`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "learner", Usage: "Let the machine join as a learner, which never votes"},
			&cli.DurationFlag{Name: "ttl", Value: time.Hour, Usage: "Let the token expire after `DURATION`, such as 10m"},
			&cli.IntFlag{Name: "uses", Value: 1, Usage: "Let `N` machines join with the token"},
			&cli.StringFlag{Name: "member", Usage: "Let the machine join as the member `ID` that \"member add\" reserved"},
		},
		Action: requestAction(adminFormats, chooseSocketDialer, inviteRequest, invite),
	}
}

func invite(ctx context.Context, s *session, request *admin.InviteRequest) error {
	made, err := s.admin().Invite(ctx, request)
	if err != nil {
		return fmt.Errorf("invite: %w", err)
	}
	if err := s.out.print(printable{json: protoJSON(made), simple: oneLine("cleatctl join --token %s %s", made.GetToken(), made.GetAddress())}); err != nil {
		return err
	}
	info := made.GetInfo()
	note(s.c, "valid for %s until %s; the token is secret, and cleatctl token revoke %s revokes it",
		countMachines(info.GetUsesLeft()), info.GetExpires().AsTime().Format(time.RFC3339), shortID(info.GetId()))
	return nil
}

func inviteRequest(c *cli.Context) (*admin.InviteRequest, error) {
	if c.NArg() > 0 {
		return nil, usageErrorf("invite takes no argument: its command works on any machine")
	}
	ttl, uses, err := tokenLimits(c, "machines")
	if err != nil {
		return nil, err
	}
	r := &admin.InviteRequest{Learner: c.Bool("learner"), TtlSeconds: ttl, Uses: uses}
	if r.Member, err = memberFromFlag(c); r.Member != 0 && r.Uses != 1 {
		return nil, usageErrorf("--member is for one machine and cannot be combined with --uses %d", r.Uses)
	}
	return r, err
}

func countMachines(n int32) string {
	if n == 1 {
		return "one machine"
	}
	return fmt.Sprintf("%s machines", humanize.Comma(int64(n)))
}
