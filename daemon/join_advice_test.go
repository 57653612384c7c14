// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestJoin_TokenOfTheOwnClusterGetsNoAdviceToLeave(t *testing.T) {
	one, two := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	invitation := one.invite(&admin.InviteRequest{})
	request := &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address}
	check := func(err error, want string) {
		t.Helper()
		if err == nil || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	_, err := one.adminClient().Join(testContext(t), request)
	check(err, "on the machine that the token is for")
	_, err = one.adminClient().LogInAgent(testContext(t), &admin.LogInAgentRequest{Token: request.Token, Address: request.Address})
	check(err, "on the machine that the token is for")
	two.join(invitation)
	_, err = two.adminClient().Join(testContext(t), request)
	check(err, "it has joined with this token, and cleatctl status shows its state")
}
