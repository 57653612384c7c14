// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/cleatd/cleat/internal/accept"
)

// IDs stand for names, because the machine of the test has its own.
func TestRules_UserComesBeforeGroupsInTheirOrder(t *testing.T) {
	s := state{Rules: []Rule{
		{Who: "root", User: "ops"}, {Who: "@70001", User: "first"}, {Who: "@70002", User: "second"}, {Who: "60001", User: "own"}, {Who: "missing-user", User: "x"},
	}}
	for _, c := range []struct {
		name string
		peer accept.Peer
		want string
	}{
		{"root", accept.Peer{UID: 0, GIDs: []uint32{0}}, "ops"},
		{"a user in both groups", accept.Peer{UID: 60001, GIDs: []uint32{70001, 70002}}, "own"},
		{"both groups", accept.Peer{UID: 60002, GIDs: []uint32{60002, 70002, 70001}}, "first"},
		{"the second group", accept.Peer{UID: 60002, GIDs: []uint32{70002}}, "second"},
		{"a group with the ID of a user", accept.Peer{UID: 60003, GIDs: []uint32{60001}}, ""},
		{"a user with the ID of a group", accept.Peer{UID: 70001, GIDs: []uint32{60003}}, ""},
	} {
		if got, found := s.ruleFor(c.peer); got.User != c.want || found != (c.want != "") {
			t.Errorf("%s acts as %q, %v; want %q", c.name, got.User, found, c.want)
		}
	}
}

func TestLookUp_RefusesNamesThatTheMachineDoesNotHave(t *testing.T) {
	for _, who := range []string{"", "@", "missing-user", "@missing-group", "-1", "4294967296", "@@0", "root\n"} {
		if id, err := lookUp(who); !errors.Is(err, ErrWho) {
			t.Errorf("%q is %d, %v", who, id, err)
		}
	}
	if id, err := lookUp("root"); err != nil || id != 0 {
		t.Errorf("root is %d, %v", id, err)
	}
}

func TestRefusal_AdvisesAGroupForADynamicUser(t *testing.T) {
	text := refusal(accept.Peer{UID: 61234}).Error()
	if !strings.Contains(text, "--for @GROUP") || !strings.Contains(text, "SupplementaryGroups=") {
		t.Errorf("the refusal is %q", text)
	}
	for who, allowed := range map[string]bool{"61183": true, "61184": false, "@65519": false, "65520": true} {
		if err := checkWho(who); (err == nil) != allowed {
			t.Errorf("a rule for %s: %v", who, err)
		}
	}
}

// A reload may name another user for the same address.
func TestAgent_LoopbackCallersActAsTheUserThatIsSetNow(t *testing.T) {
	user := "web"
	a := &Agent{loopback: func() string { return user }, conns: map[*conn]bool{}}
	near, far := net.Pipe()
	defer far.Close()
	from := &caller{name: "127.0.0.1:1"}
	from.rule, _ = a.ruleFor(from)
	c := &conn{Conn: near, caller: from, closed: func() {}}
	a.conns[c] = true
	a.Recheck()
	go func() { _, _ = far.Write([]byte("x")) }() // it fails if the connection was closed
	if _, err := near.Read(make([]byte, 1)); err != nil {
		t.Errorf("the connection was closed without a change: %v", err)
	}
	user = "ops"
	a.Recheck()
	if _, err := near.Read(make([]byte, 1)); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("the connection keeps its old user: %v", err)
	}
	if now, _ := a.ruleFor(from); now.User != "ops" {
		t.Errorf("the next one acts as %q", now.User)
	}
}
