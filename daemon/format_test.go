// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/state"
)

// awaitFormat waits for the current and the next data format, and the names of the older members.
func (m *testMember) awaitFormat(current, next uint32, older ...string) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		var names []string
		for _, each := range s.DataFormat.GetOlderMembers() {
			names = append(names, each.Name)
		}
		return want(fmt.Sprint(s.DataFormat.GetCurrent(), s.DataFormat.GetNext(), names), fmt.Sprint(current, next, older))
	})
}

func TestFormat_StaysWhileTheLastOlderMemberIsRepaired(t *testing.T) {
	c := startRepairCluster(t, func(o *Options) { o.Config.RepairsPerDay = 9 })
	for i := range 2 {
		c.stop(i)
		c.options[i].newestFormat = newerFormat
		c.start(i)
	}
	c.members[0].awaitFormat(state.Format, newerFormat, "three")

	old := c.interrupt()
	c.members[0].awaitFormat(state.Format, newerFormat, "three")
	c.start(2)
	c.awaitRepaired(2, old)
	c.members[0].awaitFormat(state.Format, newerFormat, "three")

	c.members[0].removeID(c.interrupt()) // its machine is given up
	c.members[0].awaitFormat(newerFormat, 0)
}

func TestFormat_IsUnknownToAMemberThatHasNotCaughtUp(t *testing.T) {
	one, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	by := one.invite(&admin.InviteRequest{})
	must(t, second(Join(o, &admin.JoinRequest{Token: by.Token, Address: by.Address}, agree)), one.shutdown())

	s, err := startMember(t, o).adminClient().Status(testContext(t), &admin.StatusRequest{})
	if err != nil || s.DataFormat != nil {
		t.Errorf("it reports %v, %v", s.GetDataFormat(), err)
	}
}

func TestFormat_LastMemberToUpgradeWarns(t *testing.T) {
	var log logBuffer
	o := advertisedOptions(t, "one")
	o.Logger = NewLogger(&log, o.Level)
	m := startMember(t, o)
	m.awaitFormat(state.Format, 0)
	const message = "cannot be downgraded any more"
	if strings.Contains(log.String(), message) {
		t.Fatalf("a new cluster has warned:\n%s", &log)
	}
	m = m.restartWithFormat(newerFormat)
	m.awaitFormat(newerFormat, 0)
	must(t, m.shutdown()) // it flushes the log
	if !strings.Contains(log.String(), message) {
		t.Errorf("no warning in\n%s", &log)
	}
}

func TestFormat_NewClusterHasTheNewestWhenItOpens(t *testing.T) {
	founded, _ := startFilled(t, testOptions(t, shortDir(t)))
	restored := testOptions(t, shortDir(t))
	must(t, second(Restore(restored, restore.Options{File: founded.backup()})))

	recovered := testOptions(t, shortDir(t))
	recovered.newestFormat = state.MinFormat
	must(t, startMember(t, recovered).shutdown())
	recovered.newestFormat = 0
	must(t, second(Recover(recovered, restore.RecoverOptions{})))

	for name, o := range map[string]Options{
		"founded": testOptions(t, shortDir(t)), "restored": restored, "recovered": recovered,
	} {
		if format := startMember(t, o).member().storage.machine.Format(); format != state.Format {
			t.Errorf("the %s cluster has format %d", name, format)
		}
	}
}

func TestFormat_LeasesDoNotRunBeforeTheMigration(t *testing.T) {
	o := advertisedOptions(t, "one")
	o.newestFormat = state.MinFormat - 1
	m := startMember(t, o)
	grant := state.LeaseGrantCommand(cluster.Root, &pb.LeaseGrantRequest{ID: 1, TTL: 600})
	must(t, second(cluster.Committed(m.member().consensus.node.Propose(testContext(t), grant))))
	if left, known := m.member().services.keeper.estimateRemaining(1); !known || left != 600*time.Second {
		t.Errorf("the lease has %v left, want its whole TTL", left)
	}

	m = m.restartWithFormat(state.Format)
	if _, err := m.client.KeepAliveOnce(testContext(t), 1); err != nil {
		t.Errorf("a renewal after the migration: %v", err)
	}
}
