// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

// anyPortOptions returns options for a member that others can reach, at ports that the
// kernel chooses.
func anyPortOptions(t *testing.T, name string) Options {
	t.Helper()
	o := testOptions(t, shortDir(t))
	o.Config.Name, o.Config.Advertise = name, "127.0.0.1"
	o.Config.ListenPeer, o.Config.ListenCA = "127.0.0.1:0", "127.0.0.1:0"
	return o
}

// forwardCreating returns the address of a proxy that creates a nonempty directory
// before it forwards a connection.
func forwardCreating(t *testing.T, to, dir string) string {
	t.Helper()
	return forwardWith(t, to, func(int, net.Conn, net.Conn) bool {
		if err := os.MkdirAll(filepath.Join(dir, "content"), 0o700); err != nil {
			t.Error(err)
		}
		return false
	}).Addr().String()
}

// A test cannot fail the sync after the last rename. The target of that rename appears
// during the request instead, which also leaves an error and the new name.
func TestFailIfReplaced_StopsTheMemberOnlyAfterTheLastRename(t *testing.T) {
	one := startMember(t, anyPortOptions(t, "one"))
	invitation, login := one.invite(&admin.InviteRequest{}), one.loginToken("alice")
	for action, c := range map[string]struct {
		address, token, target string
		call                   func(m *testMember, address, token string) error
	}{
		"joining a cluster": {invitation.Address, invitation.Token, "joining/pki", func(m *testMember, address, token string) error {
			_, err := m.adminClient().Join(testContext(m.t), &admin.JoinRequest{Address: address, Token: token, Discard: true})
			return err
		}},
		"becoming an agent": {login.Address, login.Token, "agent/agent.json", func(m *testMember, address, token string) error {
			_, err := m.adminClient().LogInAgent(testContext(m.t), &admin.LogInAgentRequest{Address: address, Token: token, Discard: true})
			return err
		}},
	} {
		t.Run(action, func(t *testing.T) {
			o := anyPortOptions(t, "two")
			two := startMember(t, o)
			hangUp := forwardWith(t, c.address, func(_ int, from, back net.Conn) bool {
				_, _ = from.Close(), back.Close()
				return true
			})
			if c.call(two, hangUp.Addr().String(), c.token) == nil {
				t.Fatal("it succeeded without a connection")
			}
			must(t, two.put("k", 10))

			if c.call(two, forwardCreating(t, c.address, filepath.Join(o.Config.DataDir, c.target)), c.token) == nil {
				t.Fatal("the last rename succeeded")
			}
			if err := two.awaitExit(); !errors.Is(err, os.ErrExist) || errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), action) {
				t.Errorf("it exited with %v, want the rename's error and no ErrConfig", err)
			}
		})
	}
}
