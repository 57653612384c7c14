// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func (m *testMember) logInAgent(token *admin.CreateTokenResponse, who string) error {
	_, err := m.adminClient().LogInAgent(testContext(m.t), &admin.LogInAgentRequest{Token: token.Token, Address: token.Address, Who: who})
	return err
}

// awaitStoredCluster waits until an agent has stored the ID of a member's cluster.
func awaitStoredCluster(t *testing.T, o Options, of *testMember) {
	t.Helper()
	testprocess.Eventually(t, "the agent stores the cluster's ID", func() error {
		text, err := os.ReadFile(filepath.Join(o.Config.DataDir, "agent", "agent.json"))
		if !strings.Contains(string(text), hexid.Padded(of.d.process.Dir.ClusterID())) {
			return fmt.Errorf("%s, %v", text, err)
		}
		return nil
	})
}

func TestAgent_LogsInAgainAfterAMissedRootRotation(t *testing.T) {
	one, other, o := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "other")), advertisedOptions(t, "two")
	one.mustPut("k", "v")
	two := startMember(t, o)
	two.becomeAgent(one, "alice")
	awaitStoredCluster(t, o, one)
	must(t, two.shutdown())

	// The stored ID is that of the cluster before a restore.
	path := filepath.Join(o.Config.DataDir, "agent", "agent.json")
	text, err := os.ReadFile(path)
	must(t, err)
	must(t, os.WriteFile(path, []byte(strings.Replace(string(text), hexid.Padded(one.d.process.Dir.ClusterID()), hexid.Padded(1), 1)), 0o600))
	two = startMember(t, o)
	awaitStoredCluster(t, o, one)
	must(t, two.shutdown())

	one.rotate("root", "")
	testprocess.Eventually(t, "the old root is dropped", func() error {
		_, err := one.adminClient().RotateCA(testContext(t), &admin.RotateCARequest{Act: "finish", Force: true})
		return err
	})
	two = startMember(t, o)
	two.awaitStatus(func(s *admin.StatusResponse) error {
		if user := s.Agent.Users[0]; user.ProblemReason != string(reason.AgentNeedsLogin) {
			return fmt.Errorf("the problem is %q, with the reason %q", user.Problem, user.ProblemReason)
		}
		return nil
	})
	foreign := other.loginToken("alice")
	if err := two.logInAgent(foreign, ""); err == nil || !strings.Contains(err.Error(), "logout --agent") {
		t.Errorf("a token of another cluster: %v", err)
	}
	if err := two.logInAgent(&admin.CreateTokenResponse{Token: foreign.Token, Address: one.loginToken("bob").Address}, ""); err == nil {
		t.Error("a token of another cluster is accepted with the address of this one")
	}
	must(t, two.logInAgent(one.loginToken("alice"), ""))
	if got, err := two.client.Get(testContext(t), "k"); err != nil || len(got.Kvs) != 1 {
		t.Errorf("after the login: %v, %v", got, err)
	}
	must(t, startMember(t, advertisedOptions(t, "three")).logInAgent(foreign, "")) // the refusal has not spent it
}

func (m *testMember) logOutAgent() {
	m.t.Helper()
	_, err := m.adminClient().LogOutAgent(testContext(m.t), new(admin.LogOutAgentRequest))
	must(m.t, err)
	m.awaitWaiting("logged out")
}

// awaitValue waits until the client, which may have to connect again, reads k.
func (m *testMember) awaitValue(want string) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the client reaches the cluster", func() error {
		if got, err := m.client.Get(testContext(m.t), "k"); err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != want {
			return fmt.Errorf("%v, %v", got, err)
		}
		return nil
	})
}

func TestAgent_ServesNoStoreFromALogoutToALoginOrJoin(t *testing.T) {
	one, other, o := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "other")), advertisedOptions(t, "two")
	other.mustPut("k", "other")
	two := startMember(t, o)
	two.becomeAgent(one, "alice")
	two.logOutAgent()
	two.wantLoggedOut()
	must(t, two.shutdown())

	left := filepath.Join(o.Config.DataDir, "agent", "users", "alice") // by an interrupted logout
	must(t, os.MkdirAll(left, 0o700))
	o.Config.ListenAgent, o.Config.ListenMetrics = "alice@127.0.0.1:0", "127.0.0.1:0"
	two = startMember(t, o)
	two.wantLoggedOut()
	if _, err := os.Stat(left); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the identity after the logout: %v", err)
	}
	health, err := http.Get("http://" + two.d.process.Listeners.Named(listen.Metrics)[0].Addr().String() + "/health")
	must(t, err)
	defer health.Body.Close()
	if health.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("/health: %s", health.Status)
	}

	token := other.loginToken("alice")
	if err := two.logInAgent(token, "12345"); err == nil || !strings.Contains(err.Error(), "without --for") {
		t.Errorf("a first login with --for: %v", err)
	}
	must(t, two.logInAgent(token, ""))
	two.awaitValue("other")
	loopback := two.d.process.Listeners.Named(listen.Agent)[0].Addr().String()
	if code, text := rangeOverHTTP(t, loopback, "", ""); code != http.StatusOK {
		t.Errorf("over TCP after the login: %d %s", code, text)
	}

	two.logOutAgent()
	invitation, err := other.adminClient().Invite(testContext(t), new(admin.InviteRequest))
	must(t, err)
	two.join(invitation)
	two.awaitValue("other")
}

func TestAgent_FollowsTheCredentialsOfAStartAfterALogout(t *testing.T) {
	for _, name := range []string{"agent-token", "join-token"} {
		t.Run(name, func(t *testing.T) {
			one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
			one.mustPut("k", "v")
			two := startMember(t, o)
			two.becomeAgent(one, "alice")
			two.logOutAgent()
			must(t, two.shutdown())
			login, dir := one.loginToken("alice"), t.TempDir()
			token, address := login.Token, login.Address
			if name == "join-token" {
				invitation, err := one.adminClient().Invite(testContext(t), new(admin.InviteRequest))
				must(t, err)
				token, address = invitation.Token, invitation.Address
			}
			t.Setenv("CREDENTIALS_DIRECTORY", dir)
			must(t, errors.Join(os.WriteFile(filepath.Join(dir, name), []byte(token), 0o400), os.WriteFile(filepath.Join(dir, "join"), []byte(address), 0o400)))
			startMember(t, o).awaitValue("v")
		})
	}
}
