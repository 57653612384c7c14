// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// awaitTimed waits until the member's newest revision has its final time, and returns
// the origins of all.
func (m *testMember) awaitTimed() (origins []state.Origin) {
	m.t.Helper()
	testprocess.Eventually(m.t, "all revisions have times", func() error {
		last, err := m.member().storage.machine.LastTimed()
		if revision := m.member().storage.store.Revision(); err == nil && last < revision {
			err = fmt.Errorf("revision %d of %d", last, revision)
		}
		return err
	})
	lookup := m.member().storage.machine.Origins(time.Time{})
	for revision := int64(2); revision <= m.member().storage.store.Revision(); revision++ {
		origin, err := lookup.Of(revision)
		if err != nil {
			m.t.Fatal(err)
		}
		origins = append(origins, origin)
	}
	return origins
}

// All members tell the same, and a new leader goes on.
func TestTimes_ContinueUnderANewLeader(t *testing.T) {
	began := time.Now()
	members := startThree(t)
	for range 3 {
		members[2].mustPut("k", "v")
		want := members[2].awaitTimed()
		if newest := want[len(want)-1]; newest.Time.Before(began.Truncate(time.Millisecond)) || newest.User != "root" {
			t.Errorf("the newest revision is of %+v", newest)
		}
		if _, err := members[1].client.Get(testContext(t), "k"); err != nil { // it has applied the put
			t.Fatal(err)
		}
		if got := members[1].awaitTimed(); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("members differ:\n%v\n%v", got, want)
		}
		moveLeader(t, members)
	}
}

func TestTimes_FollowAChangeWithoutARevision(t *testing.T) {
	m := startMember(t, usedOptions(t))
	m.awaitTimed()
	before := m.member().storage.machine.Head().Index
	_, err := m.client.RoleAdd(testContext(t), "reader")
	must(t, err)
	testprocess.Eventually(t, "a time follows the role in the log", func() error {
		added := false
		for e, err := range m.member().consensus.node.AppliedEntries(before) {
			if err != nil {
				return err
			}
			for _, command := range e.Commands {
				if _, timed := state.TimeOf(command, e.Term); timed && added {
					return nil
				}
				added = added || bytes.Contains(command, []byte("reader"))
			}
		}
		return errors.New("none does")
	})
}
