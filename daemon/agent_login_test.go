// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/hexid"
	"github.com/cleatd/cleat/internal/testprocess"
)

func (m *testMember) logInAgent(token *admin.CreateTokenResponse, who string) error {
	_, err := m.adminClient().LogInAgent(testContext(m.t), &admin.LogInAgentRequest{Token: token.Token, Address: token.Address, Who: who})
	return err
}

// awaitStoredCluster waits until an agent has stored the ID of a member's cluster.
func awaitStoredCluster(t *testing.T, agent Options, of *testMember) {
	t.Helper()
	testprocess.Eventually(t, "the agent stores the cluster's ID", func() error {
		text, err := os.ReadFile(filepath.Join(agent.Config.DataDir, "agent", "agent.json"))
		if !strings.Contains(string(text), hexid.Padded(of.d.dir.ClusterID())) {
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
	must(t, os.WriteFile(path, []byte(strings.Replace(string(text), hexid.Padded(one.d.dir.ClusterID()), hexid.Padded(1), 1)), 0o600))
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
		if problem := s.Agent.Users[0].Problem; !strings.Contains(problem, "login --agent") {
			return fmt.Errorf("the problem is %q", problem)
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
