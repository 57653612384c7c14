// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/rpcerror"
	"github.com/cleatd/cleat/internal/usertext"
)

// peerPort is the default port of the peer listener.
const peerPort = "2380"

// joinTimeout applies unless --command-timeout is set: the member recreates its
// data directory, and members join one at a time.
const joinTimeout = 2 * time.Minute

func joinCommand() *cli.Command {
	return &cli.Command{
		Name:      "join",
		Usage:     "Join this machine's member to a cluster",
		ArgsUsage: "HOST[:2380]",
		Description: `Run the command that "cleatctl invite" printed on a member; HOST is that member. It
uses the Unix socket of this machine's member, which creates its own private key and
verifies the cluster with the token.

The member joins as a learner and becomes a voter once it has caught up, unless it
was invited as a learner. The command waits for that; interrupting it does not stop
the join. A member that already has data refuses to join unless --discard is given.

A member that was removed from its cluster does not start any more. To join again,
empty its data directory, except kept/, and start cleatd first.

Examples:
  cleatctl join --token cleat1.SaZ….4Kc… 10.0.0.1:2380
  cleatctl join --token-file - --advertise 10.0.0.2 '[fd00::1]' < token`,
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "token", Usage: "Join with this `TOKEN`; other users of this machine can see it while the command runs"},
			&cli.StringFlag{Name: "token-file", Usage: "Read the token from `FILE`, or - for standard input"},
			&cli.StringFlag{Name: "advertise", DefaultText: "the address from which this machine reaches HOST", Usage: "Advertise this member to others at `HOST`; the ports are those of \"listen-peer\" and \"listen-client\""},
			&cli.BoolFlag{Name: "no-wait", Usage: "Exit when the member has joined, before it has caught up"},
			&cli.BoolFlag{Name: "discard", Usage: "Give up the data of this machine's member; it is moved aside, see \"cleatctl kept\""},
		},
		Action: join,
	}
}

func join(c *cli.Context) error {
	request, err := joinRequest(c)
	if err != nil {
		return err
	}
	return withMember(c, timeoutOr(c, joinTimeout), func(ctx context.Context, s *session) error {
		reply, err := s.admin().Join(ctx, request)
		if err != nil {
			return explainJoinError(request.GetAddress(), err)
		}
		if err := s.printJoined(reply); err != nil {
			return err
		}
		if c.Bool("no-wait") {
			return s.printCaughtUp(reply, false, false)
		}
		votes, err := s.waitCaughtUp(reply)
		return errors.Join(s.printCaughtUp(reply, err == nil, votes), err)
	})
}

// printJoined reports the join before the member has caught up, since it cannot be
// undone.
func (s *session) printJoined(r *admin.JoinResponse) error {
	if s.out.format == jsonFormat {
		return nil
	}
	role := "it becomes a voter once it has caught up"
	if r.GetLearner() {
		role = "it stays a learner"
	}
	return s.out.printf("Member %x joined cluster %x; %s", r.GetMemberId(), r.GetClusterId(), role)
}

// printCaughtUp prints the end of the join, or the whole result as JSON.
func (s *session) printCaughtUp(r *admin.JoinResponse, caughtUp, votes bool) error {
	if s.out.format == jsonFormat {
		object, err := protoJSON(r).with("caughtUp", caughtUp)
		if err != nil {
			return err
		}
		return s.out.print(printable{json: object})
	}
	switch {
	case !caughtUp:
		return nil
	case votes:
		return s.out.printf("It has caught up and is a voter")
	}
	return s.out.printf("It has caught up and is a learner")
}

func joinRequest(c *cli.Context) (*admin.JoinRequest, error) {
	if c.NArg() != 1 {
		return nil, usageErrorf("join needs HOST, the member that created the invitation: run the command that cleatctl invite printed there")
	}
	address, err := memberAddress(c.Args().First(), peerPort)
	if err != nil {
		return nil, err
	}
	advertise, err := advertised(c.String("advertise"))
	if err != nil {
		return nil, err
	}
	token, err := tokenFromFlags(c, "cleatctl invite")
	if err != nil {
		return nil, err
	}
	return &admin.JoinRequest{Token: token, Address: address, Advertise: advertise, Discard: c.Bool("discard")}, nil
}

// tokenFromFlags reads --token or --token-file. createdBy is the command that
// creates such a token.
func tokenFromFlags(c *cli.Context, createdBy string) (string, error) {
	token, path := usertext.Word(c.String("token")), c.String("token-file")
	switch {
	case token != "" && path != "":
		return "", usageErrorf("--token and --token-file cannot be combined")
	case token != "":
		return token, nil
	case path == "":
		return "", usageErrorf("%s needs --token TOKEN or --token-file FILE; %s on a member creates a token", commandPath(c), createdBy)
	}
	input := c.App.Reader
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return "", fmt.Errorf("read the token: %w", err)
		}
		defer file.Close()
		input = file
	}
	text, err := io.ReadAll(&textInput{input: input})
	if err != nil {
		return "", fmt.Errorf("read the token: %w", err)
	}
	if token = usertext.Word(string(text)); token == "" {
		return "", fmt.Errorf("%s contains no token; %s on a member creates one", path, createdBy)
	}
	return token, nil
}

// memberAddress parses HOST or HOST:PORT, where HOST may be an IPv6 address with
// or without brackets, or a URL as member list prints it.
func memberAddress(text, defaultPort string) (string, error) {
	host, port, err := hostAndPort(strings.TrimSuffix(strings.TrimPrefix(usertext.Word(text), "https://"), "/"))
	if err != nil {
		return "", usageErrorf("invalid member address %q: %v: use HOST or HOST:PORT, such as 10.0.0.1:%s or [fd00::1]:%s", text, err, defaultPort, defaultPort)
	}
	return net.JoinHostPort(host, cmp.Or(port, defaultPort)), nil
}

// advertised parses --advertise; an IPv6 address loses its brackets.
func advertised(text string) (string, error) {
	if text == "" {
		return "", nil
	}
	host, port, err := hostAndPort(usertext.Word(text))
	if err == nil && port != "" {
		err = errors.New("the port is set by listen-peer")
	}
	if err != nil {
		return "", usageErrorf("invalid --advertise %q: %v: use the HOST under which other members reach this one", text, err)
	}
	return host, nil
}

func hostAndPort(text string) (host, port string, err error) {
	bare := strings.TrimSuffix(strings.TrimPrefix(text, "["), "]")
	if _, err := netip.ParseAddr(bare); err == nil {
		return bare, "", nil
	}
	host = text
	if strings.Contains(text, ":") {
		if host, port, err = net.SplitHostPort(text); err != nil {
			return "", "", errors.New("cannot separate host and port")
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return "", "", fmt.Errorf("invalid port %q", port)
		}
	}
	if host == "" || strings.ContainsAny(host, " /[]@?#") {
		return "", "", errors.New("the host is missing or invalid")
	}
	return host, port, nil
}

// joinHints are what to try next, by a part of the error's text: gRPC does not preserve
// sentinel errors.
var joinHints = []struct{ part, next string }{
	{"not a join token", "run the whole command that cleatctl invite printed"},
	{"the token is for something else", "login tokens are for cleatctl login; " + newTokenHint},
	{"the token is not for this cluster", "check HOST in the command that cleatctl invite printed, or create a new invitation there"},
	{"token unknown", newTokenHint},
	{"the token expired", newTokenHint},
	{"the token is used up", newTokenHint + "; with --uses N several machines can join"},
	{"the token was revoked", newTokenHint},
	{"the clocks differ too much", "correct this machine's clock (timedatectl shows it), then join again"},
}

const newTokenHint = "create a new one with cleatctl invite on a member"

func explainJoinError(address string, err error) error {
	text := status.Convert(err).Message()
	for _, known := range joinHints {
		if strings.Contains(text, known.part) {
			return fmt.Errorf("join the cluster at %s: %s: %s", address, withoutPackageNames(text), known.next)
		}
	}
	switch rpcerror.Code(err) {
	case codes.DeadlineExceeded:
		return fmt.Errorf("join the cluster at %s: timed out, but the join may still succeed: check with cleatctl status; it is safe to run the same command again", address)
	case codes.Unimplemented:
		return fmt.Errorf("join the cluster at %s: %w", address, err)
	}
	return fmt.Errorf("join the cluster at %s: %s", address, withoutPackageNames(text))
}

const pollInterval = 100 * time.Millisecond

// waitCaughtUp waits until the member has caught up, and has become a voter unless
// it stays a learner. The member restarts behind the same socket meanwhile. It gives
// up after --command-timeout, or after joinTimeout without progress.
func (s *session) waitCaughtUp(r *admin.JoinResponse) (voter bool, err error) {
	progress := startProgress(s.c, "catching up", formatEntries)
	defer progress.Close()
	ctx, cancel := withOptionalTimeout(s.c.Context, s.c)
	defer cancel()
	calls := s.admin()
	progressed, furthest := time.Now(), joinPosition{}
	for {
		status, err := pollStatus(ctx, calls)
		if err == nil && status.GetMemberId() == r.GetMemberId() {
			if caughtUp(status) {
				return !status.GetRaft().GetLearner(), nil
			}
			applied := int64(status.GetRaft().GetApplied())
			progress.set(applied, applied+cluster.Lag(status, status))
			if furthest.advance(status) {
				progressed = time.Now()
			}
		}
		if ctx.Err() != nil || time.Since(progressed) > joinTimeout {
			return false, explainNotCaughtUp(status, err)
		}
		_ = backoff.Sleep(ctx, pollInterval)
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
	if cluster.Lag(s, s) > 0 {
		p.applied = max(p.applied, s.GetRaft().GetApplied())
	}
	p.checkpointBytes = max(p.checkpointBytes, s.GetRaft().GetCheckpointBytes())
	return *p != before
}

// pollStatus has its own timeout, because a restarting member may not respond.
func pollStatus(ctx context.Context, calls admin.AdminClient) (*admin.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return calls.Status(ctx, &admin.StatusRequest{Members: true})
}

// caughtUp relies on the leader, which promotes a voter when it has caught up. A
// member that stays a learner is compared with the leader's commit index.
func caughtUp(s *admin.StatusResponse) bool {
	self, leader := cluster.Member(s, s.GetMemberId()), cluster.Member(s, s.GetRaft().GetLeader())
	if self == nil || leader == nil {
		return false // it has not applied its own admission yet, or there is no leader
	}
	if !self.GetLearnerForGood() {
		return !s.GetRaft().GetLearner()
	}
	return leader.GetStatus() != nil && s.GetRaft().GetApplied() >= leader.GetStatus().GetRaft().GetCommit()
}

func explainNotCaughtUp(s *admin.StatusResponse, err error) error {
	why := "it has no connection to a leader"
	switch {
	case err != nil:
		why = withoutGRPCCode(err.Error())
	case s.GetRaft().GetLeader() != 0:
		why = fmt.Sprintf("it is %s behind", formatEntries(cluster.Lag(s, s)))
	}
	return errors.New("the member has joined, but has not caught up in time (" + why + "): cleatctl status shows its progress")
}
