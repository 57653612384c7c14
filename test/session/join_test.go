// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// invite returns the arguments of cleatctl for joining, and the address that goes
// last.
func (m member) invite(t testing.TB, flags string) (join, address string) {
	t.Helper()
	line := strings.Fields(m.must(t, "invite "+flags))
	if len(line) != 5 || line[0] != "cleatctl" || line[1] != "join" || line[2] != "--token" {
		t.Fatalf("cleatctl invite printed %q", line)
	}
	return strings.Join(line[1:4], " "), line[4]
}

func TestJoin_ThreeMembers(t *testing.T) {
	t.Parallel()
	one, two := startCleatd(t, append(joinable, "--name=one")...), startWaiting(t, append(joinable, "--name=two")...)
	three := startWaiting(t, append(joinable, "--name=three")...)
	join, address := one.invite(t, "--uses 2")
	for _, m := range []member{two, three} {
		if out := m.must(t, join+" "+address); !strings.Contains(out, " joined cluster ") || !strings.HasSuffix(out, "It has caught up and is a voter\n") {
			t.Errorf("join printed %q", out)
		}
	}
	for _, m := range []member{one, two, three} {
		testprocess.Eventually(t, "all members are voters", func() error {
			list, stderr, _ := m.ctl(t, "member list")
			status, _, _ := m.ctl(t, "status")
			if strings.Count(list, ", started, ") != 3 || strings.Count(list, ", false\n") != 3 || strings.Contains(status, "learner") {
				return fmt.Errorf("%s%s%s", list, status, stderr)
			}
			return nil
		})
	}
	two.must(t, "put k v")
	if got := three.must(t, "get k --print-value-only"); got != "v\n" {
		t.Errorf("got %q", got)
	}
	if tokens := three.must(t, "token list"); strings.Count(tokens, "used up, voter, 0") != 1 {
		t.Errorf("token list at another member: %s", tokens)
	}
}

func TestJoin_NamesTheReasonOfARefusal(t *testing.T) {
	t.Parallel()
	host, other := startCleatd(t, append(joinable, "--name=host")...), startCleatd(t, joinable...)
	joining := startWaiting(t, append(joinable, "--name=joining")...)
	alone := startCleatd(t, "--listen-peer=127.0.0.1:0", "--listen-ca=127.0.0.1:0") // gets its address when it joins
	namesake := startWaiting(t, append(joinable, "--name=host")...)
	if _, stderr, ok := startCleatd(t).ctl(t, "invite"); ok || !strings.Contains(stderr, "--advertise") {
		t.Errorf("invite at a member without an address for others: %q", stderr)
	}
	good, address := host.invite(t, "")
	revoked, _ := host.invite(t, "")
	host.must(t, "token revoke "+strings.Fields(revoked)[2])
	expired, _ := host.invite(t, "--ttl 1s")
	foreign, elsewhere := other.invite(t, "")
	before := host.must(t, "member list")
	alone.must(t, "put k v")
	testprocess.Eventually(t, "the token expires", func() error {
		if tokens := host.must(t, "token list"); !strings.Contains(tokens, "expired") {
			return errors.New(tokens)
		}
		return nil
	})
	for _, c := range []struct {
		name, line string
		at         member
		want       string
	}{
		{"not a token", "join --token hello " + address, joining, "not a join token"},
		{"a truncated token", good[:len(good)-3] + " " + address, joining, "it may be cut off"},
		{"a token of another cluster", foreign + " " + address, joining, "the token is not for this cluster"},
		{"the address of another cluster", good + " " + elsewhere, joining, "the token is not for this cluster"},
		{"a revoked token", revoked + " " + address, joining, "the token was revoked"},
		{"an expired token", expired + " " + address, joining, "the token expired"},
		{"no member at the address", good + " " + testprocess.ClosedAddress(t), joining, "connection refused"},
		{"the client port", good + " " + host.client, joining, "no application protocol"},
		{"a member with data", good + " " + address, alone, "again with --discard"},
		{"a name that is in use", good + " " + address, namesake, "already has the name \"host\""},
	} {
		t.Run(c.name, func(t *testing.T) {
			stdout, stderr, ok := c.at.ctl(t, c.line)
			if ok || stdout != "" || strings.Count(stderr, "\n") != 1 || !strings.Contains(stderr, c.want) {
				t.Errorf("%q, %q", stdout, stderr)
			}
		})
	}
	if after := host.must(t, "member list"); after != before {
		t.Errorf("members before\n%safter\n%s", before, after)
	}
	// The refusals have not used up the token. A member discards its data only with
	// --discard.
	if out := alone.must(t, good+" --discard --advertise=127.0.0.1 "+address); !strings.Contains(out, " joined cluster ") {
		t.Errorf("join printed %q", out)
	}
	if _, stderr, ok := joining.ctl(t, good+" "+address); ok || !strings.Contains(stderr, "the token is used up") {
		t.Errorf("a token used twice: %q", stderr)
	}
}
