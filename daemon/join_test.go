// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestJoin_FromSettings(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	invitation := one.invite(&admin.InviteRequest{Learner: true})
	o := advertisedOptions(t, "two")
	o.Config.Join, o.Config.TokenFile = []string{invitation.Address}, filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(o.Config.TokenFile, []byte(invitation.Token+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	two := startMember(t, o)
	two.awaitStatus(func(s *admin.StatusResponse) error {
		if s.Raft.Leader == 0 || !s.Raft.Learner {
			return fmt.Errorf("leader %x, learner %v", s.Raft.Leader, s.Raft.Learner)
		}
		return nil
	})
	two.shutdown()
	two = startMember(t, o) // the token is used up, and not needed any more
	two.mustPut("k", "v")
	two.shutdown()
	for _, dir := range []string{"raft", "state", datadir.StartedNote} { // as after a crash before the first entry arrived
		if err := os.RemoveAll(filepath.Join(o.Config.DataDir, dir)); err != nil {
			t.Fatal(err)
		}
	}
	two = startMember(t, o) // at another port, which the other member does not know
	if got, err := two.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Fatalf("got %v, %v", got, err)
	}
}

func TestJoin_FromCredentials(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	invitation := one.invite(&admin.InviteRequest{})
	credentials := t.TempDir()
	t.Setenv("CREDENTIALS_DIRECTORY", credentials)
	o := advertisedOptions(t, "two")
	o.Config.Join = []string{invitation.Address}
	two := startMember(t, withoutCluster(o))
	two.awaitWaiting("cleatctl invite")
	if err := os.WriteFile(filepath.Join(credentials, "join-token"), []byte(invitation.Token), 0o400); err != nil {
		t.Fatal(err)
	}
	two.awaitVoter()
	if m := one.list()["two"]; m == nil || m.id != two.d.process.Dir.MemberID() {
		t.Errorf("it joined as %+v", m)
	}
}

// The machine was admitted, but the others cannot connect to it. Its log must
// name the address, and a restart with another setting must fix it.
func TestJoin_ReportsUnreachableAddress(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	o, log := advertisedOptions(t, "two"), new(logBuffer)
	o.Logger = slog.New(slog.NewTextHandler(log, nil))
	o.Config.Advertise = "127.0.0.99" // it does not listen there
	two := startMember(t, o)
	invitation := one.invite(&admin.InviteRequest{})
	if _, err := two.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address}); err != nil {
		t.Fatal(err)
	}
	one.awaitStatus(func(*admin.StatusResponse) error {
		for line := range strings.Lines(log.String()) {
			if strings.Contains(line, "has not added this member yet") && strings.Contains(line, " at 127.0.0.99:") &&
				strings.Contains(line, "connection refused") && strings.Contains(line, "correct its advertise setting, or open the port") {
				return nil
			}
		}
		return errors.New(log.String())
	})
	if len(one.list()) != 1 {
		t.Errorf("it was added: %v", one.list())
	}
	if err := two.shutdown(); err != nil {
		t.Fatal(err)
	}
	o.Config.Advertise = "127.0.0.1"
	startMember(t, o).awaitVoter()
}

func TestJoin_RefusalChangesNothing(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	good := one.invite(&admin.InviteRequest{})
	foreign := two.invite(&admin.InviteRequest{})
	if _, err := two.adminClient().RevokeToken(testContext(t), &admin.RevokeTokenRequest{Token: foreign.Token}); err != nil {
		t.Fatal(err)
	}
	namesake := startMember(t, advertisedOptions(t, "one"))
	used := startMember(t, advertisedOptions(t, "three"))
	used.mustPut("k", "v")
	closed := testprocess.ClosedAddress(t)
	for name, c := range map[string]struct {
		who            *testMember
		token, address string
		code           codes.Code
		cause          reason.Reason
		want           string
	}{
		"no token":        {two, "x", good.Address, codes.InvalidArgument, reason.TokenMalformed, ""},
		"nobody there":    {two, good.Token, closed, codes.Unavailable, reason.None, closed},
		"another cluster": {two, foreign.Token, good.Address, codes.FailedPrecondition, reason.TokenOfOtherCluster, ""},
		"a taken name":    {namesake, good.Token, good.Address, codes.AlreadyExists, reason.NameTaken, `"one"`},
		"data":            {used, good.Token, good.Address, codes.FailedPrecondition, reason.None, "--discard"},
	} {
		_, err := c.who.adminClient().Join(testContext(t), &admin.JoinRequest{Token: c.token, Address: c.address})
		if status.Code(err) != c.code || !strings.Contains(status.Convert(err).Message(), c.want) {
			t.Errorf("%s: %v, want %s with %q", name, err, c.code, c.want)
		}
		if got := reason.Attached(err); got != c.cause {
			t.Errorf("%s: reason %q, want %q", name, got, c.cause)
		}
	}
	two.join(good)
	_, err := used.adminClient().Join(testContext(t), &admin.JoinRequest{Token: good.Token, Address: good.Address, Discard: true})
	if status.Code(err) != codes.PermissionDenied || reason.Attached(err) != reason.TokenUsedUp {
		t.Errorf("a used token: %v", err)
	}
	if got, err := used.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("the data after a refused join: %v, %v", got, err)
	}
}

// forwardLosingFirstAnswer returns a proxy that closes the first connection in
// the middle of the first long answer after the handshake.
func forwardLosingFirstResponse(t *testing.T, to string) net.Listener {
	t.Helper()
	return forwardWith(t, to, func(number int, from, back net.Conn) bool {
		if number > 0 {
			return false
		}
		handshaken := make(chan struct{})
		go func() {
			hello := make([]byte, 64<<10)
			for range 2 { // the TLS handshake
				n, err := from.Read(hello)
				if _, failed := back.Write(hello[:n]); err != nil || failed != nil {
					break
				}
			}
			close(handshaken)
			_, _ = io.Copy(back, from)
			_ = back.Close()
		}()
		go func() {
			defer from.Close()
			defer back.Close()
			response := make([]byte, 64<<10)
			for left := 3 << 10; ; { // the first bytes are HTTP/2 settings
				n, err := back.Read(response)
				select {
				case <-handshaken:
					left -= n
				default:
				}
				if err != nil || left < 0 {
					return
				}
				if _, err := from.Write(response[:n]); err != nil {
					return
				}
			}
		}()
		return true
	})
}

func TestJoin_LostResponseAddsOneMember(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	invitation := one.invite(&admin.InviteRequest{Uses: 2})
	invitation.Address = forwardLosingFirstResponse(t, invitation.Address).Addr().String()
	id := two.join(invitation)
	two.awaitVoter()
	list, err := one.adminClient().ListTokens(testContext(t), &admin.ListTokensRequest{})
	if err != nil || len(list.Tokens) != 1 || list.Tokens[0].UsesLeft != 1 || !slices.Equal(list.Tokens[0].Joined, []uint64{id}) {
		t.Errorf("the token is left with %v, %v; %x has joined", list, err, id)
	}
	events, err := one.audited()
	if err != nil {
		t.Fatal(err)
	}
	admitted := 0
	for _, e := range events {
		if e.What == "member admitted" {
			admitted++
		}
	}
	if admitted != 2 {
		t.Errorf("it was admitted %d times, so its answer was not lost", admitted)
	}
}

func TestJoin_BesideAnUnstartedLearner(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	if _, err := one.client.MemberAddAsLearner(testContext(t), []string{"https://later:2380"}); err != nil {
		t.Fatal(err)
	}
	invitation := one.invite(&admin.InviteRequest{Uses: 4})
	var joins errgroup.Group
	var newcomers []*testMember
	for _, name := range []string{"two", "three", "four", "five"} {
		l := startMember(t, advertisedOptions(t, name))
		calls := l.adminClient()
		newcomers = append(newcomers, l)
		joins.Go(func() error {
			_, err := calls.Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
			return err
		})
	}
	if err := joins.Wait(); err != nil {
		t.Fatal(err)
	}
	for _, l := range newcomers {
		l.awaitStatus(func(s *admin.StatusResponse) error {
			if m := one.list()[l.d.process.Config().Name]; m == nil || m.learner || s.MemberId != m.id || s.Raft.Leader == 0 {
				return fmt.Errorf("the others list %s as %+v", l.d.process.Config().Name, m)
			}
			return nil
		})
	}
}

func TestJoin_RefusesAnAddressThatTheMachineDoesNotHave(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, testOptions(t, shortDir(t)))
	invitation := one.invite(&admin.InviteRequest{})
	_, err := two.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address, Advertise: "192.0.2.1"})
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "does not have the address") {
		t.Errorf("%v, want a refusal", err)
	}
}
