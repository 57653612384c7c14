// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// createUsers creates root and alice, with their names as passwords, and enables
// authentication. alice may write the keys from a to b.
func (m *testMember) createUsers() {
	m.t.Helper()
	c, ctx := m.client, testContext(m.t)
	_, e1 := c.UserAdd(ctx, "root", "root")
	_, e2 := c.UserGrantRole(ctx, "root", "root")
	_, e3 := c.UserAdd(ctx, "alice", "alice")
	_, e4 := c.RoleAdd(ctx, "writer")
	_, e5 := c.RoleGrantPermission(ctx, "writer", "a", "b", 2)
	_, e6 := c.UserGrantRole(ctx, "alice", "writer")
	_, e7 := c.AuthEnable(ctx)
	if err := errors.Join(e1, e2, e3, e4, e5, e6, e7); err != nil {
		m.t.Fatal(err)
	}
}

// logIn returns a client that authenticates with a password, at several members.
// Its certificate is always alice's.
func (m *testMember) logIn(name string, members ...*testMember) *clientv3.Client {
	m.t.Helper()
	var endpoints []string
	for _, member := range members {
		endpoints = append(endpoints, member.d.process.Listeners.ClientURLs()...)
	}
	c, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, TLS: m.issue(), Username: name, Password: name, DialTimeout: testTimeout, Logger: zap.NewNop(),
	})
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = c.Close() })
	return c
}

// A token is valid at all members. If they lose it, the client logs in again.
func TestUser_LogsInAtEveryMember(t *testing.T) {
	members := leaderFirst(t)
	members[1].createUsers()
	for i, m := range members {
		root := members[1].logIn("root", m)
		if _, err := root.Put(testContext(t), "b", "1"); err != nil {
			t.Errorf("root at member %d: %v", i, err)
		}
		alice := members[1].logIn("alice", m)
		if _, err := alice.Put(testContext(t), "a", "1"); err != nil {
			t.Errorf("alice at member %d: %v", i, err)
		}
		if _, err := alice.Put(testContext(t), "b", "1"); err == nil || !strings.Contains(err.Error(), "permission denied") {
			t.Errorf("alice at member %d, a key that she may not use: %v", i, err)
		}
	}
	root := members[1].logIn("root", members...)
	responded := map[uint64]bool{}
	for ctx := testContext(t); len(responded) < len(members); {
		r, err := root.Get(ctx, "b")
		if err != nil {
			t.Fatal(err)
		}
		responded[r.Header.MemberId] = true
	}
	for _, m := range members { // as after a restart, or a checkpoint
		m.member().storage.machine.Tokens().Clear()
	}
	for range 2 * len(members) {
		if _, err := root.Put(testContext(t), "b", "2"); err != nil {
			t.Errorf("after its tokens were lost: %v", err)
		}
	}
	if err := members[0].shutdown(); err != nil {
		t.Fatal(err)
	}
	if _, err := root.Get(testContext(t), "b"); err != nil {
		t.Errorf("without one of the members: %v", err)
	}
}

func TestUser_SurvivesRestart(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	m.createUsers()
	if err := m.shutdown(); err != nil {
		t.Fatal(err)
	}
	m = startMember(t, o)
	if _, err := m.logIn("root", m).Put(testContext(t), "b", "1"); err != nil {
		t.Error(err)
	}
	status, err := m.client.AuthStatus(testContext(t))
	if err != nil || !(*pb.AuthStatusResponse)(status).Enabled {
		t.Errorf("%v, %v", status, err)
	}
	if _, err := m.client.Put(testContext(t), "c", "1"); err != nil {
		t.Errorf("the administrator at the socket: %v", err)
	}
	if err := m.shutdown(); err != nil {
		t.Error(err)
	}
}

func TestAuthToken_InvalidSettingFailsTheStart(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.AuthToken = "jwt,sign-method=HS256,priv-key=" + filepath.Join(o.Config.DataDir, "none")
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !errors.Is(err, os.ErrNotExist) || !strings.Contains(err.Error(), "auth-token") {
		t.Errorf("opened with %v", err)
	}
}
