// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"testing"

	"github.com/cleatd/cleat/admin"
)

func TestLearner_SeveralPermanent(t *testing.T) {
	one := startMember(t, advertisedOptions(t, "one"))
	invitation := one.invite(&admin.InviteRequest{Learner: true, Uses: 2})
	for _, name := range []string{"two", "three"} {
		m := startMember(t, advertisedOptions(t, name))
		m.join(invitation)
		if err := m.put(name, 1); err != nil {
			t.Fatal(err)
		}
	}
	if list := one.list(); len(list) != 3 || !list["two"].learner || !list["three"].learner {
		t.Errorf("members: %v", list)
	}
}
