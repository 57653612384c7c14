// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/hexid"
)

// startThreeWithKey starts three members with the key k. The first leads.
func startThreeWithKey(t *testing.T, change func(*Options)) []*testMember {
	t.Helper()
	var members []*testMember
	for _, name := range []string{"one", "two", "three"} {
		o := anyPortOptions(t, name)
		o.keepLeader()
		change(&o)
		members = append(members, startMember(t, o))
	}
	for _, m := range members[1:] {
		m.join(members[0].invite(&admin.InviteRequest{}))
		m.awaitVoter()
	}
	must(t, members[0].put("k", 10))
	members[2].has("k")
	return members
}

// blameLast has the first member find that the last one's data differs.
func blameLast(t *testing.T, members []*testMember) {
	t.Helper()
	hashes := map[uint64]uint32{}
	for _, m := range members {
		hashes[m.d.process.Dir.MemberID()] = 1
	}
	hashes[members[len(members)-1].d.process.Dir.MemberID()] = 2
	members[0].newComparison().Confirm(testContext(t), func() map[uint64]uint32 { return hashes })
	if alarms := members[0].member().storage.machine.Alarms(); len(alarms) != 1 {
		t.Fatalf("alarms: %v", alarms)
	}
}

func (m *testMember) disarmAll() {
	m.t.Helper()
	must(m.t, m.repeat(func(ctx context.Context) error { return second(m.client.AlarmDisarm(ctx, &clientv3.AlarmMember{})) }))
}

func (m *testMember) awaitNoReceipt(removed uint64) {
	m.t.Helper()
	m.awaitStatus(func(*admin.StatusResponse) error {
		if receipt, _ := m.member().storage.machine.LedgerGet(time.Now(), "members/receipts", []byte(hexid.Padded(removed))); receipt != nil {
			return errors.New("the receipt would allow the deletion after the alarm")
		}
		return nil
	})
}

// The majority may be wrong, so a removed member may have the last intact copy. It
// restarts, for example at a reboot, before anybody moves its directory away.
func TestKept_RejoinKeepsTheDataDuringACorruptAlarm(t *testing.T) {
	for name, removeThird := range map[string]func(*testing.T, []*testMember){
		"the alarm names it": func(t *testing.T, members []*testMember) {
			blameLast(t, members)
			members[0].remove(members[2])
		},
		"the alarm follows the removal": func(t *testing.T, members []*testMember) {
			members[0].remove(members[2])
			blameLast(t, members[:2])
		},
		"the alarm follows the removal, and is disarmed": func(t *testing.T, members []*testMember) {
			members[0].remove(members[2])
			blameLast(t, members[:2])
			members[0].awaitNoReceipt(members[2].d.process.Dir.MemberID())
			members[0].disarmAll()
		},
		"an earlier removal was refused, and the alarm is disarmed": func(t *testing.T, members []*testMember) {
			leader, third := members[0], members[2].d.process.Dir.MemberID()
			o := anyPortOptions(t, "two")
			o.Config = *members[1].d.process.Config()
			must(t, members[1].shutdown())
			if _, err := leader.client.MemberRemove(testContext(t), third); err == nil {
				t.Fatal("the removal was not refused")
			}
			members[1] = startMember(t, o)
			members[1].awaitVoter()
			must(t, leader.put("k2", 10))
			members[1].has("k2")
			blameLast(t, members)
			leader.remove(members[2])
			leader.disarmAll()
		},
	} {
		t.Run(name, func(t *testing.T) {
			token := writeClusterToken(t)
			members := startThreeWithKey(t, func(o *Options) {
				o.Config.ClusterTokenFile, o.Config.OnRemoval, o.Config.HashInterval = token, settings.RejoinOnRemoval, 0
			})
			o := anyPortOptions(t, "three")
			o.Config = *members[2].d.process.Config()
			o.Config.Join = []string{members[0].d.process.Listeners.PeerAddress()}
			former := members[2].d.process.Dir.MemberID()
			removeThird(t, members)

			again := startMember(t, o)
			again.awaitVoter()
			var kept []*admin.KeptData
			again.awaitStatus(func(s *admin.StatusResponse) error {
				kept = s.Kept
				if len(kept) > 0 && kept[0].Temporary {
					return errors.New("the directory is about to be deleted")
				}
				return nil
			})
			if len(kept) != 1 {
				t.Fatal("its former data is deleted")
			}
			again.awaitNoReceipt(former)
		})
	}
}

// The operator replaces the member, reads the counter, and waits for it to rise. The alarm
// freezes the revision, and the first comparison may have ended before that reading.
func TestCorruptionCheck_RepeatsWhileTheAlarmStands(t *testing.T) {
	members := startThreeWithKey(t, func(o *Options) { o.Config.HashInterval = 10 * time.Millisecond })
	blameLast(t, members)
	leader := members[0]
	leader.remove(members[2])
	o := anyPortOptions(t, "four")
	o.keepLeader()
	replacement := startMember(t, o)
	replacement.join(leader.invite(&admin.InviteRequest{}))
	replacement.awaitVoter()
	before := leader.metric("cleat_hash_comparisons_total")
	leader.awaitStatus(func(*admin.StatusResponse) error {
		if now := leader.metric("cleat_hash_comparisons_total"); now < before+2 { // one may be in flight
			return fmt.Errorf("cleat_hash_comparisons_total was %v and is %v", before, now)
		}
		return nil
	})
}

// The alarm stands at the rejoin, and is disarmed while the new member catches up.
func TestKept_OutlastsAnAlarmThatIsDisarmedDuringTheCatchUp(t *testing.T) {
	for _, stop := range []bool{false, true} {
		t.Run(map[bool]string{false: "running", true: "restarted"}[stop], func(t *testing.T) {
			token := writeClusterToken(t)
			members := startThreeWithKey(t, func(o *Options) {
				o.Config.ClusterTokenFile, o.Config.OnRemoval, o.Config.HashInterval = token, settings.RejoinOnRemoval, 0
			})
			o := anyPortOptions(t, "three")
			o.Config = *members[2].d.process.Config()
			o.Config.Join = []string{members[0].d.process.Listeners.PeerAddress()}
			members[0].remove(members[2])
			blameLast(t, members[:2])

			again := startMember(t, o)
			if stop {
				must(t, again.shutdown())
			}
			members[0].disarmAll()
			if stop {
				again = startMember(t, o)
			}
			again.awaitVoter()
			var kept []*admin.KeptData
			again.awaitStatus(func(s *admin.StatusResponse) error {
				kept = s.Kept
				if len(kept) > 0 && kept[0].Temporary {
					return errors.New("the directory is about to be deleted")
				}
				return nil
			})
			if len(kept) != 1 {
				t.Error("its former data is deleted, although a CORRUPT alarm stood at the rejoin")
			}
		})
	}
}
