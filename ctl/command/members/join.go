// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/ctl/connect"
	"github.com/cleatd/cleat/ctl/output"
	"github.com/cleatd/cleat/ctl/terminal"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/internal/usertext"
)

func inviteCommand() *cli.Command {
	return &cli.Command{
		Name:  "invite",
		Usage: "Print the command with which another machine joins the cluster",
		Description: `Run it on a member that other machines can reach (settings "listen-peer" and
"advertise"); it uses the Unix socket. Then run the printed command on the new machine,
which must have no cluster yet. The command contains a secret token; the cluster stores
only its hash.

Examples:
  cleatctl invite
  cleatctl invite --uses 2 --ttl 10m
  cleatctl invite --learner`,
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "learner", Usage: "Let the machine join as a learner, which never votes"},
			&cli.DurationFlag{
				Name:  "ttl",
				Value: time.Hour,
				Usage: "Let the token expire after `DURATION`, such as 10m",
			},
			&cli.IntFlag{Name: "uses", Value: 1, Usage: "Let `N` machines join with the token"},
			&cli.StringFlag{
				Name: "member",
				Usage: "Let the machine join as the member `ID` that \"member add\" printed; " +
					"it has no name until it joins",
			},
		},
		Action: connect.ActionWith(output.AdminFormats, connect.ChooseSocket, inviteRequest, invite),
	}
}

func invite(ctx context.Context, s *connect.Session, request *admin.InviteRequest) (err error) {
	request.Member, err = s.MemberFromFlag(ctx)
	if err != nil {
		return err
	}
	made, err := s.Admin().Invite(ctx, request)
	if err != nil {
		return fmt.Errorf("invite: %w", err)
	}
	result := output.Result{
		JSON:   output.ProtoJSON(made),
		Simple: output.OneLine("cleatctl join --token %s %s", made.GetToken(), made.GetAddress()),
	}
	if err := s.Out.Print(result); err != nil {
		return err
	}
	info := made.GetInfo()
	terminal.Note(s.CLI, "valid for %s until %s; the token is secret, and cleatctl token revoke %s revokes it",
		countMachines(info.GetUsesLeft()), info.GetExpires().AsTime().Format(time.RFC3339),
		output.TokenID(info.GetId()))
	own, _ := s.Admin().Status(ctx, &admin.StatusRequest{}) // the token is valid without it
	for _, n := range own.GetNotices() {
		if n.GetCheck() == "advertise" {
			terminal.Note(s.CLI, "warning: %s; %s", n.GetWhat(), n.GetAdvice())
		}
	}
	return nil
}

func inviteRequest(c *cli.Context) (*admin.InviteRequest, error) {
	if c.NArg() > 0 {
		return nil, cmdline.Errorf("invite takes no argument: its command works on any machine")
	}
	ttl, uses, err := cmdline.TokenLimits(c, "machines")
	if err != nil {
		return nil, err
	}
	r := &admin.InviteRequest{Learner: c.Bool("learner"), TtlSeconds: ttl, Uses: uses}
	if c.String("member") != "" && r.Uses != 1 {
		return nil, cmdline.Errorf("--member is for one machine and cannot be combined with --uses %d", r.Uses)
	}
	return r, nil
}

func countMachines(n int32) string {
	if n == 1 {
		return "one machine"
	}
	return fmt.Sprintf("%s machines", humanize.Comma(int64(n)))
}

// joinTimeout applies unless --command-timeout is set: the member recreates its
// data directory, and members join one at a time.
const joinTimeout = 2 * time.Minute

func joinCommand() *cli.Command {
	return &cli.Command{
		Name:      "join",
		Usage:     "Make this machine a member of a cluster",
		ArgsUsage: "HOST[:2380]",
		Description: `Run the command that "cleatctl invite" printed on a member; HOST is that member. It
uses the Unix socket of this machine's cleatd, which creates its own private key and
verifies the cluster with the token.

The member joins as a learner and becomes a voter once it has caught up, unless it
was invited as a learner, or the cluster has as many voters as the setting "voters" says.
The command waits until it has caught up; interrupting it does not stop
the join. A member that already has data refuses to join unless --discard is given.

cleatd must be running. If it is stopped, or cannot start because its member was removed
or is corrupt, run "cleatd join" with the same arguments.

Examples:
  cleatctl join --token cleat1.SaZ….4Kc… 10.0.0.1:2380
  cleatctl join --token-file - --advertise 10.0.0.2 '[fd00::1]' < token`,
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:  "token",
				Usage: "Join with this `TOKEN`; other users of this machine can see it while the command runs",
			},
			&cli.StringFlag{Name: "token-file", Usage: "Read the token from `FILE`, or - for standard input"},
			&cli.StringFlag{
				Name:        "advertise",
				DefaultText: "the address from which this machine reaches HOST",
				Usage: "Advertise this member to others at `HOST`; " +
					"the ports are those of \"listen-peer\" and \"listen-client\"",
			},
			&cli.BoolFlag{Name: "no-wait", Usage: "Exit when the member has joined, before it has caught up"},
			&cli.BoolFlag{
				Name:  "discard",
				Usage: "Give up the data of this machine's member; it is moved aside, see \"cleatctl kept\"",
			},
		},
		Action: join,
	}
}

func join(c *cli.Context) error {
	request, err := joinRequest(c)
	if err != nil {
		return err
	}
	return withRunningMember(c, connect.TimeoutOr(c, joinTimeout), func(ctx context.Context, s *connect.Session) error {
		response, err := s.Admin().Join(ctx, request)
		if err != nil {
			return explainJoinError(request.GetAddress(), err)
		}
		if err := printJoined(s, response); err != nil {
			return err
		}
		if c.Bool("no-wait") {
			return printCaughtUp(s, response, false, false)
		}
		votes, err := waitCaughtUp(s, response)
		return errors.Join(printCaughtUp(s, response, err == nil, votes), err)
	})
}

// printJoined reports the join before the member has caught up, since it cannot be
// undone.
func printJoined(s *connect.Session, r *admin.JoinResponse) error {
	if s.Out.Format == output.JSONFormat {
		return nil
	}
	role := "it can become a voter once it has caught up"
	if r.GetLearner() {
		role = "it stays a learner"
	}
	return s.Out.Printf("Member %x joined cluster %x; %s", r.GetMemberId(), r.GetClusterId(), role)
}

// printCaughtUp prints the end of the join, or the whole result as JSON.
func printCaughtUp(s *connect.Session, r *admin.JoinResponse, caughtUp, votes bool) error {
	if s.Out.Format == output.JSONFormat {
		object, err := output.ProtoJSON(r).With("caughtUp", caughtUp)
		if err != nil {
			return err
		}
		return s.Out.Print(output.Result{JSON: object})
	}
	switch {
	case !caughtUp:
		return nil
	case votes:
		return s.Out.Printf("It has caught up and is a voter")
	}
	return s.Out.Printf("It has caught up and is a learner")
}

func joinRequest(c *cli.Context) (*admin.JoinRequest, error) {
	if c.NArg() != 1 {
		return nil, cmdline.Errorf("join needs HOST, the member that created the token: " +
			"run the command that cleatctl invite printed there")
	}
	address, err := cmdline.MemberAddress(c.Args().First(), cmdline.PeerPort)
	if err != nil {
		return nil, err
	}
	advertise, err := advertised(c.String("advertise"))
	if err != nil {
		return nil, err
	}
	token, err := terminal.TokenFromFlags(c, "cleatctl invite")
	if err != nil {
		return nil, err
	}
	return &admin.JoinRequest{Token: token, Address: address, Advertise: advertise, Discard: c.Bool("discard")}, nil
}

// advertised parses --advertise; an IPv6 address loses its brackets.
func advertised(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	host, port, err := cmdline.HostAndPort(usertext.Word(text))
	if err == nil && port != "" {
		err = errors.New("the port is set by listen-peer")
	}
	if err != nil {
		return "", cmdline.Errorf("invalid --advertise %q: %v: "+
			"use the HOST under which other members reach this one", text, err)
	}
	return host, nil
}

// joinHints are what to try next, by the reason of the error.
var joinHints = []struct {
	cause reason.Reason
	next  string
}{
	{reason.TokenMalformed, "run the whole command that cleatctl invite printed"},
	{reason.TokenOfOtherKind, "login tokens are for cleatctl login; " + newTokenHint},
	{reason.TokenOfOtherCluster,
		"check HOST in the command that cleatctl invite printed, or create a new token there"},
	{reason.TokenUnknown, newTokenHint},
	{reason.TokenExpired, newTokenHint},
	{reason.TokenUsedUp, newTokenHint + "; with --uses N several machines can join"},
	{reason.TokenRevoked, newTokenHint},
	{reason.ClocksDiffer, clockHint},
	{reason.TokenFromFuture, clockHint},
}

const (
	newTokenHint = "create a new one with cleatctl invite on a member"
	clockHint    = "correct this machine's clock (timedatectl shows it), then join again"
)

func explainJoinError(address string, err error) error {
	text := status.Convert(err).Message()
	for _, known := range joinHints {
		if reason.Is(err, known.cause) {
			return fmt.Errorf("join the cluster at %s: %s: %s", address, cmdline.WithoutPackageNames(text), known.next)
		}
	}
	switch rpcerror.Code(err) {
	case codes.DeadlineExceeded:
		return fmt.Errorf("join the cluster at %s: timed out, but the join may still succeed: "+
			"check with cleatctl status; it is safe to run the same command again", address)
	case codes.Unimplemented:
		return fmt.Errorf("join the cluster at %s: %w", address, err)
	}
	return fmt.Errorf("join the cluster at %s: %s", address, cmdline.WithoutPackageNames(text))
}

// waitCaughtUp waits until the member has caught up, and has become a voter unless
// it stays a learner. The member restarts behind the same socket meanwhile. It gives
// up after --command-timeout, or after joinTimeout without progress.
func waitCaughtUp(s *connect.Session, r *admin.JoinResponse) (voter bool, err error) {
	progress := terminal.StartProgress(s.CLI, "catching up", terminal.FormatEntries)
	defer progress.Close()
	ctx, cancel := connect.WithOptionalTimeout(s.CLI.Context, s.CLI)
	defer cancel()
	calls := s.Admin()
	progressed, furthest := time.Now(), joinPosition{}
	for {
		status, err := connect.PollStatus(ctx, calls)
		if err == nil && status.GetMemberId() == r.GetMemberId() {
			if caughtUp(status) {
				return !status.GetRaft().GetLearner(), nil
			}
			applied := int64(status.GetRaft().GetApplied())
			progress.Set(applied, applied+status.Unapplied(status))
			if furthest.advance(status) {
				progressed = time.Now()
			}
		}
		if ctx.Err() != nil || time.Since(progressed) > joinTimeout {
			return false, explainNotCaughtUp(status, err)
		}
		_ = backoff.Sleep(ctx, connect.PollInterval)
	}
}

// joinPosition is how far a joining member has come.
type joinPosition struct {
	applied         uint64
	checkpointBytes int64
}

// advance reports whether the member is further than ever. An idle cluster commits an
// entry per minute, which is no progress.
func (p *joinPosition) advance(s *admin.StatusResponse) bool {
	before := *p
	if s.Unapplied(s) > 0 {
		p.applied = max(p.applied, s.GetRaft().GetApplied())
	}
	p.checkpointBytes = max(p.checkpointBytes, s.GetRaft().GetCheckpointBytes())
	return *p != before
}

// caughtUp reports whether a joining member has caught up. A future voter has when the
// leader has promoted it. A member that stays a learner, for good or as a standby, is compared
// with the leader's commit index.
func caughtUp(s *admin.StatusResponse) bool {
	self, leader := s.Member(s.GetMemberId()), s.Member(s.GetRaft().GetLeader())
	if self == nil || leader == nil {
		return false // it has not applied its own admission yet, or there is no leader
	}
	if !self.GetLearnerForGood() && !s.IsFull() {
		return !s.GetRaft().GetLearner()
	}
	return leader.GetStatus() != nil && s.GetRaft().GetApplied() >= leader.GetStatus().GetRaft().GetCommit()
}

func explainNotCaughtUp(s *admin.StatusResponse, err error) error {
	why := "it has no connection to a leader"
	switch {
	case err != nil:
		why = cmdline.WithoutGRPCCode(err.Error())
	case s.GetRaft().GetLeader() != 0:
		why = fmt.Sprintf("it is %s behind", terminal.FormatEntries(s.Unapplied(s)))
	}
	return errors.New("the member has joined, but has not caught up in time (" + why + "): " +
		"cleatctl status shows its progress")
}
