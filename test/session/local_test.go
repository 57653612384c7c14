// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestMember_ChoosesTheUserByPeerCredentials(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	m := startCleatd(t)
	if err := os.Chmod(filepath.Dir(m.Socket()), 0o755); err != nil {
		t.Fatal(err)
	}
	const app, ops, other, dynamic = 60234, 60235, 60236, 61234
	want := func(uid uint32, line string, succeeds bool, text string) {
		t.Helper()
		out, err := asUser(t, uid, cleatctl, append([]string{"--socket=" + m.Socket()}, strings.Fields(line)...)...)
		if (err == nil) != succeeds || !strings.Contains(out, text) {
			t.Errorf("uid %d, %s: %v, %s", uid, line, err, out)
		}
	}
	for _, line := range []string{
		"put app/k v", "role add app", "role grant-permission app read app/ --prefix", "user add app --no-password",
		"user grant-role app app", "user add root --no-password", "user grant-role root root", "auth enable",
	} {
		m.must(t, line)
	}
	want(app, "get app/k", false, "cleatctl agent add")
	want(0, "agent list", true, "has no rules")
	if out := m.must(t, "agent add --for 60234 app"); out != "60234 acts as user app of the cluster\n" {
		t.Errorf("agent add printed %q", out)
	}
	want(0, "agent add --for @60235 root", false, "has the role root")
	m.must(t, "user add ops --no-password")
	m.json(t, "agent add --for @60235 ops", "")
	if out := m.must(t, "agent list"); out != "60234, app, as its roles permit\n@60235, ops, as its roles permit\n" {
		t.Errorf("the list is %q", out)
	}
	want(app, "get app/k", true, "v\n")
	want(app, "put app/k w", false, "user app ")
	want(other, "get app/k", false, "cleatctl agent add --for 60236 USER")
	want(dynamic, "get app/k", false, "--for @GROUP USER; its unit has DynamicUser=yes")
	m.must(t, "user grant-role ops root")
	want(ops, "put other v", false, "permission denied")
	for _, line := range []string{
		"token create --client x", "invite", "ca status", "backup list", "agent list", "agent add --for 60236 root",
		"agent remove 60234",
	} {
		want(ops, line, false, "only the administrator")
	}
	clients := m.must(t, "top clients --once --interval 100ms")
	if !strings.Contains(clients, "app") || !strings.Contains(clients, "uid 60234") {
		t.Errorf("the clients are\n%s", clients)
	}

	m.must(t, "auth disable")
	want(app, "get other", false, "while authentication is off")
	m.must(t, "auth enable")
	m.must(t, "agent remove 60234")
	want(app, "get app/k", false, "may not use this socket")
}

// A socket that an earlier state has opened to all gives nobody access to a machine that waits.
func TestWaiting_ChecksPeerCredentials(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can run programs as other users")
	}
	t.Parallel()
	m := startWaiting(t)
	for path, mode := range map[string]os.FileMode{filepath.Dir(m.Socket()): 0o755, m.Socket(): 0o666} {
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}
	}
	if out, err := asUser(t, 60234, cleatctl, "--socket="+m.Socket(), "--dial-timeout=2s", "init"); err == nil {
		t.Errorf("another user has founded a cluster: %s", out)
	}
	m.must(t, "init")
}
