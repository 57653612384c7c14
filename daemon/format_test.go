// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/state"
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
