// SPDX-License-Identifier: Apache-2.0

package members

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// fakeJoinAdmin implements the part of a member's Admin service for joining.
type fakeJoinAdmin struct {
	ctltest.Admin
	invited *admin.InviteRequest
	joined  *admin.JoinRequest
	joins   int
	tokens  []*admin.Token
	looks   int // requests for the status until the member has caught up
	fail    error
}

func (g *fakeJoinAdmin) Invite(_ context.Context, r *admin.InviteRequest) (*admin.InviteResponse, error) {
	g.invited = r
	return &admin.InviteResponse{
		Token: "cleat1.digest.secret", Address: "[fd00::1]:2380",
		Info: &admin.Token{Id: "0123456789abcdef0123", UsesLeft: r.GetUses(), Expires: timestamppb.New(time.Unix(0, 0))},
	}, g.fail
}

func (g *fakeJoinAdmin) ListTokens(context.Context, *admin.ListTokensRequest) (*admin.ListTokensResponse, error) {
	return &admin.ListTokensResponse{Tokens: g.tokens}, g.fail
}

func (g *fakeJoinAdmin) RevokeToken(_ context.Context, r *admin.RevokeTokenRequest) (*admin.RevokeTokenResponse, error) {
	return &admin.RevokeTokenResponse{Token: &admin.Token{Id: r.GetToken() + "456789abcdef"}}, g.fail
}

func (g *fakeJoinAdmin) Join(_ context.Context, r *admin.JoinRequest) (*admin.JoinResponse, error) {
	g.joined = r
	g.joins++
	g.Reports = &admin.StatusResponse{MemberId: 0xa2, Raft: &admin.Raft{Leader: 1, Learner: true, Applied: 5}, Members: []*admin.MemberStatus{
		{Id: 1, Status: &admin.StatusResponse{Raft: &admin.Raft{Commit: 7}}}, {Id: 0xa2, LearnerForGood: r.GetDiscard()},
	}}
	return &admin.JoinResponse{ClusterId: 0xc1, MemberId: 0xa2, Learner: r.GetDiscard()}, g.fail
}

// Status fails at first, and reports after some more requests that the member
// has caught up.
func (g *fakeJoinAdmin) Status(ctx context.Context, r *admin.StatusRequest) (*admin.StatusResponse, error) {
	g.looks--
	if g.looks > 1 {
		return nil, status.Error(codes.Unavailable, "the member restarts")
	}
	if g.looks < 0 && g.joined != nil {
		g.Reports.Raft.Applied, g.Reports.Raft.Learner = 7, g.joined.GetDiscard()
	}
	return g.Admin.Status(ctx, r)
}

func TestInvite_PrintsTheJoinCommand(t *testing.T) {
	g := &fakeJoinAdmin{}
	socket := ctltest.Serve(t, g)
	code, stdout, stderr := ctltest.Run(t, "invite", "--uses", "2", "--ttl=90s", "--learner", "--socket", socket)
	if code != cmdline.ExitOK || stdout != "cleatctl join --token cleat1.digest.secret [fd00::1]:2380\n" {
		t.Fatalf("exit code %d, %q, %q", code, stdout, stderr)
	}
	if want := "cleatctl: valid for 2 machines until 1970-01-01T00:00:00Z; the token is secret, and cleatctl token revoke 0123456789ab revokes it\n"; stderr != want {
		t.Errorf("stderr is %q, want %q", stderr, want)
	}
	if want := (&admin.InviteRequest{Learner: true, TtlSeconds: 90, Uses: 2}); !proto.Equal(g.invited, want) {
		t.Errorf("asked for %v, want %v", g.invited, want)
	}
	code, stdout, _ = ctltest.Run(t, "invite", "--member", "8211f1d0f64f3269", "-w=json", "--socket", socket)
	if want := (&admin.InviteRequest{TtlSeconds: 3600, Uses: 1, Member: 0x8211f1d0f64f3269}); code != cmdline.ExitOK || !proto.Equal(g.invited, want) {
		t.Errorf("asked for %v, want %v", g.invited, want)
	}
	if !strings.HasPrefix(stdout, `{"token":"cleat1.digest.secret","address":"[fd00::1]:2380",`) {
		t.Errorf("JSON: %s", stdout)
	}
}

func TestInviteAndJoin_RejectInvalidArguments(t *testing.T) {
	for line, want := range map[string]string{
		"invite here":                             "takes no argument",
		"invite --uses 0":                         "--uses 0",
		"invite --ttl 1ms":                        "invalid --ttl 1ms",
		"invite --member a --uses 2":              "one machine",
		"invite --endpoints=h:1":                  "only works through the Unix socket",
		"join --token t":                          "join needs HOST",
		"join h":                                  "needs --token TOKEN or --token-file FILE",
		"join --token t --token-file f h":         "cannot be combined",
		"join --token t h:0":                      "invalid port",
		"join --token t :2380":                    "the host is missing",
		"join --token t a:b:c":                    "cannot separate",
		"join --token t --advertise https://x h":  "--advertise",
		"join --token t --advertise x:2380 h":     "listen-peer",
		"token revoke":                            "needs one ID",
		"token list all":                          "takes no argument",
		"member add one":                          "needs --peer-urls",
		"member add --peer-urls=https://h":        "needs NAME",
		"member update a":                         "needs --peer-urls",
		"member remove one --peer-urls=https://h": "has no flag --peer-urls",
		"member promote":                          "needs one member ID",
		"member list --consistency=x":             "linearizable",
		"move-leader":                             "needs one member ID",
		"move-leader a -w table":                  "does not support -w table",
	} {
		code, stdout, stderr := ctltest.Run(t, append(strings.Fields(line), "--socket=/nonexistent")...)
		if strings.Contains(line, "--endpoints") {
			code, stdout, stderr = ctltest.Run(t, strings.Fields(line)...)
		}
		if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, want) {
			t.Errorf("%s: exit code %d, %q", line, code, stderr)
		}
	}
}

func TestJoin_RequestsAndWaits(t *testing.T) {
	g := &fakeJoinAdmin{}
	socket := ctltest.Serve(t, g)
	file := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(file, []byte(" cleat1.x.y\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		line []string
		want *admin.JoinRequest
		said string
	}{
		{[]string{"--token", "cleat1.x.y", "10.0.0.1"}, &admin.JoinRequest{Address: "10.0.0.1:2380"}, "it can become a voter once it has caught up"},
		{[]string{"--token-file", file, "[fd00::1]:77", "--advertise=fd00::2"}, &admin.JoinRequest{Address: "[fd00::1]:77", Advertise: "fd00::2"}, "it can become a voter once it has caught up"},
		{[]string{"--token-file", file, "fd00::1", "--advertise=[fd00::2]"}, &admin.JoinRequest{Address: "[fd00::1]:2380", Advertise: "fd00::2"}, "it can become a voter once it has caught up"},
		{[]string{"--token=cleat1.x.y", "https://one:1", "--advertise", "two", "--discard"}, &admin.JoinRequest{Address: "one:1", Advertise: "two", Discard: true}, "it stays a learner"},
	} {
		g.looks = 3
		code, stdout, stderr := ctltest.Run(t, append([]string{"join", "--socket", socket}, c.line...)...)
		end := "It has caught up and is a voter\n"
		if c.want.Discard {
			end = "It has caught up and is a learner\n"
		}
		if want := "Member a2 joined cluster c1; " + c.said + "\n" + end; code != cmdline.ExitOK || stdout != want {
			t.Errorf("%q: exit code %d, %q, %q", c.line, code, stdout, stderr)
		}
		c.want.Token = "cleat1.x.y"
		if !proto.Equal(g.joined, c.want) {
			t.Errorf("%q: asked for %v, want %v", c.line, g.joined, c.want)
		}
	}
	if _, stdout, _ := ctltest.Run(t, "join", "--token", "t", "h", "-w", "json", "--socket", socket); stdout != `{"caughtUp":true,"clusterId":"193","memberId":"162"}`+"\n" {
		t.Errorf("JSON: %s", stdout)
	}
	g.looks = 1 << 30
	if code, stdout, stderr := ctltest.Run(t, "join", "--token", "t", "h", "--no-wait", "--socket", socket); code != cmdline.ExitOK || strings.Count(stdout, "\n") != 1 {
		t.Errorf("without waiting: exit code %d, %q, %q", code, stdout, stderr)
	}
	code, stdout, stderr := ctltest.Run(t, "join", "--token", "t", "h", "--command-timeout=200ms", "--json", "--socket", socket)
	if code != cmdline.ExitFailed || stdout != `{"caughtUp":false,"clusterId":"193","memberId":"162"}`+"\n" || !strings.Contains(stderr, "has joined, but has not caught up in time (") {
		t.Errorf("with a short timeout: exit code %d, %q, %q", code, stdout, stderr)
	}
}

func TestJoin_ErrorsSayWhatToDo(t *testing.T) {
	g := &fakeJoinAdmin{}
	socket := ctltest.Serve(t, g)
	for _, c := range []struct {
		code codes.Code
		err  error
		want string
	}{
		{codes.InvalidArgument, pki.ErrTokenFormat, "run the whole command"},
		{codes.FailedPrecondition, pki.ErrTokenDigest, "check HOST in the command"},
		{codes.NotFound, pki.ErrTokenUnknown, "cleatctl invite on a member"},
		{codes.PermissionDenied, pki.ErrTokenExpired, "cleatctl invite on a member"},
		{codes.PermissionDenied, pki.ErrTokenUsed, "--uses N"},
		{codes.PermissionDenied, pki.ErrTokenRevoked, "cleatctl invite on a member"},
		{codes.FailedPrecondition, pki.ErrClock, "correct this machine's clock"},
		{codes.FailedPrecondition, reason.New(reason.TokenFromFuture, "x"), "correct this machine's clock"},
		{codes.PermissionDenied, reason.New(reason.TokenUsedUp, "reworded"), "--uses N"},
		{codes.Unavailable, errors.New("reach h:2380: connection refused; is cleatd there?"), "cleatctl: join the cluster at h:2380: reach h:2380: connection refused; is cleatd there?\n"},
		{codes.DeadlineExceeded, errors.New("x"), "it is safe to run the same command again"},
		{codes.Unimplemented, errors.New("x"), "older version"},
		{codes.FailedPrecondition, errors.New("the name one is taken: give this machine another"), "cleatctl: join the cluster at h:2380: the name one is taken: give this machine another\n"},
	} {
		g.fail, g.joins = reason.Status(c.code, c.err), 0
		code, stdout, stderr := ctltest.Run(t, "join", "--token", "t", "h", "--socket", socket)
		if code != cmdline.ExitFailed || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) || strings.Contains(stderr, "pki:") {
			t.Errorf("%s: exit code %d, %q, want %q", c.err, code, stderr, c.want)
		}
		if g.joins != 1 {
			t.Errorf("%s: asked %d times", c.err, g.joins)
		}
	}
}

func TestMemberAddress_WithoutWhatCopyingAdds(t *testing.T) {
	for text, want := range map[string]string{
		"10.0.0.1": "10.0.0.1:2380", "“10.0.0.1:7”": "10.0.0.1:7", " db1\r": "db1:2380", "https://db1:7/": "db1:7", "fd00::1\u200b": "[fd00::1]:2380",
	} {
		if got, err := cmdline.MemberAddress(text, cmdline.PeerPort); err != nil || got != want {
			t.Errorf("%q: %s, %v, want %s", text, got, err, want)
		}
	}
}

func TestJoinPosition_AdvancesWithEntriesAndCheckpoints(t *testing.T) {
	var p joinPosition
	for i, step := range []struct {
		raft *admin.Raft
		want bool
	}{
		{&admin.Raft{}, false},
		{&admin.Raft{CheckpointBytes: 20}, true},
		{&admin.Raft{CheckpointBytes: 10}, false}, // it began again
		{&admin.Raft{Applied: 5, Commit: 9}, true},
		{&admin.Raft{Applied: 10, Commit: 10}, false},
	} {
		if got := p.advance(&admin.StatusResponse{Raft: step.raft}); got != step.want {
			t.Errorf("status %d: %t, want %t", i, got, step.want)
		}
	}
}

func TestTokenList_AndRevoke(t *testing.T) {
	then := timestamppb.New(time.Date(2100, 1, 2, 3, 4, 5, 0, time.UTC))
	past := timestamppb.New(time.Unix(0, 0))
	g := &fakeJoinAdmin{tokens: []*admin.Token{
		{Id: "0123456789abcdef", CreatedBy: "one", Expires: then, UsesLeft: 2, Joined: []uint64{0xa, 0xb}},
		{Id: "1", CreatedBy: "two", Expires: then, UsesLeft: 1, Learner: true, Member: 0xc, Revoked: past},
		{Id: "2", Expires: then},
		{Id: "3", Expires: past, UsesLeft: 1},
		{Id: "4", CreatedBy: "one", Expires: then, UsesLeft: 1, Client: "alice"},
	}}
	socket := ctltest.Serve(t, g)
	want := `0123456789ab, good, voter, 2, 2100-01-02T03:04:05Z, one, , a b
1, revoked, learner, 1, 2100-01-02T03:04:05Z, two, c, 
2, used up, voter, 0, 2100-01-02T03:04:05Z, , , 
3, expired, voter, 1, 1970-01-01T00:00:00Z, , , 
4, good, client, 1, 2100-01-02T03:04:05Z, one, alice, 
`
	if _, stdout, stderr := ctltest.Run(t, "token", "list", "--socket", socket); stdout != want {
		t.Errorf("got\n%s%s\nwant\n%s", stdout, stderr, want)
	}
	if _, stdout, _ := ctltest.Run(t, "token", "list", "-w", "table", "--socket", socket); strings.Count(stdout, "\n") != 9 || !strings.Contains(stdout, "│ 0123456789ab │") {
		t.Errorf("table:\n%s", stdout)
	}
	if _, stdout, stderr := ctltest.Run(t, "token", "revoke", "0123", "--socket", socket); stdout != "token 0123456789ab revoked\n" {
		t.Errorf("%q, %q", stdout, stderr)
	}
}

func TestJoin_WaitsForAVoteOnlyIfASeatIsFree(t *testing.T) {
	for seats, want := range map[int64]bool{0: false, 1: true, 2: false} {
		leader := &admin.StatusResponse{MemberId: 1, Voters: seats, Raft: &admin.Raft{Leader: 1, Commit: 7}}
		own := &admin.StatusResponse{
			MemberId: 2, Raft: &admin.Raft{Leader: 1, Learner: true, Applied: 7},
			Members: []*admin.MemberStatus{{Id: 1, Status: leader}, {Id: 2, Learner: true}},
		}
		if got := caughtUp(own); got != want {
			t.Errorf("with one voter and voters = %d at the leader: %v, want %v", seats, got, want)
		}
	}
}
