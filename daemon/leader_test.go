// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestRetention_CountsAcrossARestartAndAReload(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	put := func() int64 {
		r, err := m.client.Put(testContext(t), "k", "v")
		must(t, err, m.member().services.clock.collect(testContext(t), time.Now()))
		return r.Header.Revision
	}
	old, l := put(), m.member().certificates.ledger
	var record map[string]any
	raw, err := l.Get(testContext(t), "clock", []byte("uptime"))
	must(t, err, json.Unmarshal(raw, &record))
	record["uptime"] = 13 * time.Hour
	raw, _ = json.Marshal(record)
	_, err = l.Commit(testContext(t), []pki.Op{{Bucket: "clock", Key: []byte("uptime"), Value: raw}})
	must(t, err)
	put()
	must(t, m.shutdown())

	r := beginReloading(t, o)
	r.reloadWith(func(c *settings.Config) { c.CompactionRetention = "12h" })
	testprocess.Eventually(t, "a compaction", func() error { return want(r.member().storage.store.Compacted(), old) })
}

// restartWithFormat restarts the member as a version that supports a data
// format.
func (m *testMember) restartWithFormat(newest uint32) *testMember {
	m.t.Helper()
	o := Options{Config: *m.d.process.Config(), Level: m.d.level, Logger: m.d.process.Log, newestFormat: newest}
	o.Config.ListenPeer = m.d.process.Listeners.Named(listen.Peer)[0].Addr().String() // where the others look
	if err := m.shutdown(); err != nil {
		m.t.Fatal(err)
	}
	return startMember(m.t, o)
}

// newerFormat is a data format that only a later version supports.
const newerFormat = state.Format + 1

func TestFormat_RaisedOnceAllMembersSupportIt(t *testing.T) {
	members := startThreeWith(t, (*Options).keepLeader)
	for i := range members {
		members[i] = members[i].restartWithFormat(newerFormat)
		for j, m := range members {
			if _, err := m.client.Put(testContext(t), fmt.Sprint(i, j), "v"); err != nil {
				t.Fatalf("put at %d after %d members were upgraded: %v", j, i+1, err)
			}
			// A linearizable read: the member has applied all committed entries.
			if got, err := m.client.Get(testContext(t), fmt.Sprint(i, j)); err != nil || len(got.Kvs) != 1 {
				t.Fatalf("get at %d after %d members were upgraded: %v, %v", j, i+1, got, err)
			}
			if format := m.member().storage.machine.Format(); format > state.Format && i < 2 {
				t.Fatalf("member %d is at format %d after %d members were upgraded", j, format, i+1)
			}
		}
	}
	for _, m := range members {
		m.awaitStatus(func(*admin.StatusResponse) error {
			if format := m.member().storage.machine.Format(); format != newerFormat {
				return fmt.Errorf("format %d", format)
			}
			return nil
		})
	}

	old := startMember(t, advertisedOptions(t, "old"))
	invitation := members[0].invite(&admin.InviteRequest{})
	_, err := old.adminClient().Join(testContext(t), &admin.JoinRequest{Token: invitation.Token, Address: invitation.Address})
	text := fmt.Sprintf("the cluster uses data format %d, but that machine's cleatd supports only %d", newerFormat, state.Format)
	if err == nil || !strings.Contains(status.Convert(err).Message(), text) {
		t.Errorf("an older version joined: %v", err)
	}

	o := Options{Config: *members[2].d.process.Config(), Level: members[2].d.level, Logger: members[2].d.process.Log}
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	back, err := Open(t.Context(), o)
	if err == nil {
		_ = back.Close()
	}
	text = fmt.Sprintf("the cluster has format %d, this version reads up to %d", newerFormat, state.Format)
	if !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), text) {
		t.Errorf("an older version on newer data: %v", err)
	}
}

func TestFormat_RaiseIsLoggedByAMemberThatHasJustJoined(t *testing.T) {
	var log logBuffer
	older, newer := advertisedOptions(t, "one"), advertisedOptions(t, "two")
	older.newestFormat, newer.Logger = state.Format-1, NewLogger(&log, newer.Level)
	one, two := startMember(t, older), startMember(t, newer)
	two.join(one.invite(&admin.InviteRequest{}))
	two.awaitVoter()
	two.takeLeadership()
	const message = "data format upgraded"
	if strings.Contains(log.String(), message) {
		t.Fatalf("a new cluster has logged an upgrade:\n%s", &log)
	}
	two.remove(one)
	testprocess.Eventually(t, "the upgrade is logged", func() error {
		if !strings.Contains(log.String(), message) {
			return fmt.Errorf("the format is %d", two.member().storage.machine.Format())
		}
		return nil
	})
}
