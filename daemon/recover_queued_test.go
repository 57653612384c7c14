// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/process"
)

// Yielding to a recovered cluster takes no lock, so it can queue its restart after a
// recovery has passed LockOwner. The test bypasses RequestRestart to get that order.
func TestRecover_IsRefusedIfItsRestartIsNotQueued(t *testing.T) {
	one, _ := startWithoutQuorum(t)
	one.d.process.Restarts <- process.Restart{Reason: "yielding"}
	_, err := one.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if !errors.Is(err, process.ErrRestarting) {
		t.Errorf("the recovery returns %v, want a refusal", err)
	}
	if !one.d.process.IsRestarting() {
		t.Error("the recovery was refused before it requested its restart")
	}
	if next := <-one.d.process.Restarts; next.Reason != "yielding" {
		t.Errorf("the pending restart is %q, want the first one", next.Reason)
	}
}
