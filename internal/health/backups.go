// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/admin"
)

// exposureSlack is the time for an upload. It comes on top of the three intervals that
// may pass until a member takes over the continuous backup.
const exposureSlack = 30 * time.Second

// backups reports what would make a restore fail or lose writes. Members usually share
// a target and its problems, so each problem is reported once.
func (j *judge) backups() {
	var failing []string
	var failure, gap, gapFoundBy, untestedOn string
	makesBackups := false
	for _, m := range j.status.GetMembers() {
		name, b := j.status.MemberName(m.GetId()), m.GetStatus().GetBackups()
		if why := b.GetContinuous().GetFailure(); why != "" {
			failing, failure = append(failing, name), why
		}
		if what := b.GetContinuous().GetGap(); what != "" {
			gap, gapFoundBy = what, name
		}
		if b.GetIdentityUnproven() && (untestedOn == "" || m.GetId() == j.status.GetMemberId()) {
			untestedOn = name
		}
		makesBackups = makesBackups || b.GetEvery() != nil || b.GetContinuous() != nil
	}
	c := j.status.GetBackups().GetContinuous()
	exposure := c.GetExposure().AsDuration()
	switch lags := exposure > 3*c.GetEvery().AsDuration()+exposureSlack; {
	case failure != "" && lags:
		j.add(backupFailsAndLags, strings.Join(failing, ", "), failure)
	case failure != "":
		j.add(backupFails, strings.Join(failing, ", "), failure)
	case lags:
		j.add(backupLags, exposure.Round(time.Second))
	}
	if gap != "" {
		j.add(backupGap, gapFoundBy, gap)
	}
	if untestedOn != "" {
		j.add(identityUntested, untestedOn)
	}
	if key := j.status.GetClusterKey(); key != nil && !key.GetExported() && makesBackups {
		j.add(keyUnexported, key.GetId())
	}
}

// foreignWriters reports each other cluster that writes to a target once, with its last write.
func (j *judge) foreignWriters() {
	last := map[uint64]*admin.OtherHistory{}
	for _, m := range j.status.GetMembers() {
		for _, h := range m.GetStatus().GetBackups().GetForeignWriters() {
			if h.GetLastTime().AsTime().After(last[h.GetClusterId()].GetLastTime().AsTime()) {
				last[h.GetClusterId()] = h
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(last)) {
		who := fmt.Sprintf("another cluster, %x,", id)
		if id == j.status.GetClusterId() {
			who = "another cluster that runs on copies of this one's disks"
		}
		j.add(foreignWriter, who, cmp.Or(last[id].GetTo(), "the backup target"), last[id].GetLastTime().AsTime())
	}
}
