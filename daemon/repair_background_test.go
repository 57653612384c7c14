// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/doctor"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// One member is down for maintenance, so the quorum needs the corrupt one.
func TestRepair_FollowsAFindingOfTheComparison(t *testing.T) {
	c := startRepairCluster(t, func(*Options) {})
	old := c.stop(2)
	flip(t, c.file(2, "state/*.blob"), byteAt(50))
	c.start(2)
	must(t, c.members[1].shutdown())
	running := []*testMember{c.members[0], c.members[2]}
	testprocess.Eventually(t, "the finding", func() error {
		leader, _ := awaitLeaderOf(running)
		leader.newComparison().Compare(testContext(t))
		return want(errors.Is(c.members[2].member().storage.store.Corruption(), kv.ErrCorruptFile), true)
	})
	c.members[0].awaitFinding(doctor.Fault, "is not repaired yet: the other voters are no healthy majority")
	if s, err := c.members[2].adminClient().Status(testContext(t), new(admin.StatusRequest)); !s.GetCorrupt() {
		t.Errorf("its status does not call it corrupt; error %v", err)
	}
	c.members[0].mustPut("the quorum", "stays")
	c.start(1)
	c.awaitRepaired(2, old)
}

// A leader that cannot read its store could never send a checkpoint to a voter that lags.
func TestRepair_MovesLeadershipAwayFromAnUnreadableStore(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.RepairsPerDay = 0 })
	id := c.stop(2)
	flip(t, c.file(2, "state/*.blob"), byteAt(50))
	m := c.start(2)
	m.takeLeadership()
	if _, err := m.member().services.backups.Snapshot(testContext(t)); !errors.Is(err, kv.ErrUnreadable) {
		t.Fatalf("a snapshot fails with %v", err)
	}
	testprocess.Eventually(t, "another leader", func() error {
		leader := m.member().consensus.node.Status().Leader
		return want(leader != 0 && leader != id, true)
	})
	m.mustPut("it", "still serves")
}
