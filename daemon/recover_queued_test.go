// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"testing"

	"github.com/cleatd/cleat/admin"
)

// Yielding to a recovered cluster takes no lock, so it can queue its restart after a
// recovery has passed lockOwner. The test bypasses requestRestart to get that order.
func TestRecover_IsRefusedIfItsRestartIsNotQueued(t *testing.T) {
	one, _ := startWithoutQuorum(t)
	one.d.restarts <- restart{reason: "yielding"}
	_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if !errors.Is(err, errRestarting) {
		t.Errorf("the recovery returns %v, want a refusal", err)
	}
	if !one.d.restarting.Load() {
		t.Error("the recovery was refused before it requested its restart")
	}
	if next := <-one.d.restarts; next.reason != "yielding" {
		t.Errorf("the pending restart is %q, want the first one", next.reason)
	}
}
