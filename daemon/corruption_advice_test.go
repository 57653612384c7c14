// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/internal/corruption"
	"github.com/cleatd/cleat/daemon/settings"
)

// startThreeWithAlarm starts three members with the key k. The first leads, and has raised
// the CORRUPT alarm for the third.
func startThreeWithAlarm(t *testing.T, change func(*Options)) []*testMember {
	t.Helper()
	var members []*testMember
	for _, name := range []string{"one", "two", "three"} {
		o := anyPortOptions(t, name)
		change(&o)
		members = append(members, startMember(t, o))
	}
	leader := members[0]
	for _, m := range members[1:] {
		m.join(leader.invite(&admin.InviteRequest{}))
		m.awaitVoter()
	}
	must(t, leader.put("k", 10))
	members[2].has("k")
	leader.newComparison().Confirm(testContext(t), func() map[uint64]corruption.Hash {
		return map[uint64]corruption.Hash{leader.d.dir.MemberID(): {Sum: 1}, members[1].d.dir.MemberID(): {Sum: 1}, members[2].d.dir.MemberID(): {Sum: 2}}
	})
	if alarms := leader.member().machine.Alarms(); len(alarms) != 1 || alarms[0].Member != members[2].d.dir.MemberID() {
		t.Fatalf("alarms: %v", alarms)
	}
	return members
}

// The majority may be wrong, so the member that the alarm names may have the last intact
// copy. It restarts, for example at a reboot, before anybody moves its directory away.
func TestKept_RejoinKeepsTheDataOfAMemberWithACorruptAlarm(t *testing.T) {
	token := writeClusterToken(t)
	members := startThreeWithAlarm(t, func(o *Options) {
		o.Config.ClusterTokenFile, o.Config.OnRemoval, o.Config.HashInterval = token, settings.RejoinOnRemoval, 0
	})
	leader, named := members[0], members[2]
	o := anyPortOptions(t, "three")
	o.Config = *named.d.config()
	o.Config.Join = []string{leader.d.listeners.PeerAddress()}
	leader.remove(named)

	again := startMember(t, o)
	again.awaitVoter()
	var kept []*admin.KeptData
	again.awaitStatus(func(s *admin.StatusResponse) error {
		if kept = s.Kept; len(kept) > 0 && kept[0].Temporary {
			return errors.New("the directory is about to be deleted")
		}
		return nil
	})
	if len(kept) != 1 {
		t.Errorf("its former data is deleted while the alarms %v stand", leader.member().machine.Alarms())
	}
}

// The operator replaces the member, reads the counter, and waits for it to rise. The alarm
// freezes the revision, and the first comparison may have ended before that reading.
func TestCorruptionCheck_RepeatsWhileTheAlarmStands(t *testing.T) {
	members := startThreeWithAlarm(t, func(o *Options) { o.Config.HashInterval = 10 * time.Millisecond })
	leader := members[0]
	leader.remove(members[2])
	replacement := startMember(t, anyPortOptions(t, "four"))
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
