// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cluster"
)

// exposureSlack is the time for an upload. It comes on top of the three intervals that
// may pass until a member takes over the continuous backup.
const exposureSlack = 30 * time.Second

// backups reports what would make a restore fail or lose writes. Members usually share
// a target and its problems, so each problem is reported once.
func (f *Findings) backups(s *admin.StatusResponse) {
	var failing []string
	var failure, gap, unproven string
	for _, m := range s.GetMembers() {
		name, b := cluster.Name(s, m.GetId()), m.GetStatus().GetBackups()
		if why := b.GetContinuous().GetFailure(); why != "" {
			failing, failure = append(failing, name), why
		}
		if what := b.GetContinuous().GetGap(); what != "" {
			gap = name + " reports: " + what
		}
		if b.GetIdentityUnproven() && (unproven == "" || m.GetId() == s.GetMemberId()) {
			unproven = name
		}
	}
	c := s.GetBackups().GetContinuous()
	switch exposure := c.GetExposure().AsDuration(); {
	case failure != "":
		f.add(Warning, "backup", "remove the cause; it retries by itself, and cleatctl status shows when it has caught up",
			"the continuous backup fails on %s: %s", strings.Join(failing, ", "), failure)
	case exposure > 3*c.GetEvery().AsDuration()+exposureSlack:
		f.add(Warning, "backup", "it is writing a base, or its target is too slow: see journalctl -u cleatd",
			"the continuous backup lacks the writes of the last %s", exposure.Round(time.Second))
	}
	if gap != "" {
		f.add(Warning, "backup", "cleatctl backup list shows what can be restored", "%s", gap)
	}
	if unproven != "" {
		f.add(Warning, "backup", "run cleatctl backup verify --identity FILE on "+unproven,
			"the backups are encrypted, and no identity was tested for the present backup-recipients; without one, nothing can be restored")
	}
	if key := s.GetClusterKey(); key != nil && !key.GetExported() && makesBackups(s) {
		f.unexportedKey(key)
	}
}

// backupTargets compares continuous-backup-to. A clean stop leaves a write only in the target of
// the member that acknowledged it.
func (f *Findings) backupTargets(s *admin.StatusResponse) {
	each := differences(s, func(own *admin.StatusResponse) string {
		if b := own.GetBackups(); b != nil && b.GetContinuous() == nil {
			return "none"
		}
		return own.GetBackups().GetContinuous().GetTo()
	})
	if each != "" {
		f.add(Warning, "backup", "set the same continuous-backup-to on every member, and run systemctl reload cleatd there; a directory may be another disk on each",
			"the members have different targets, so one may lack the last writes after a stop: %s", each)
	}
}

// backupRetention compares the members that name the same target. The shortest retention
// applies to all of them, and the interval is that of the member that happens to write.
func (f *Findings) backupRetention(s *admin.StatusResponse) {
	for _, setting := range []struct {
		name  string
		value func(*admin.BackupSchedule) (to, value string)
	}{
		{"continuous-backup-every", func(b *admin.BackupSchedule) (string, string) {
			return b.GetContinuous().GetTo(), durationText(b.GetContinuous().GetEvery())
		}},
		{"continuous-backup-keep", func(b *admin.BackupSchedule) (string, string) {
			return b.GetContinuous().GetTo(), durationText(b.GetContinuous().GetKeep())
		}},
		{"backup-every", func(b *admin.BackupSchedule) (string, string) { return b.GetTo(), durationText(b.GetEvery()) }},
		{"backup-keep", func(b *admin.BackupSchedule) (string, string) { return b.GetTo(), b.GetKeep() }},
	} {
		compared := map[string]bool{"": true} // a partial status hides the target
		for _, m := range s.GetMembers() {
			target, _ := setting.value(m.GetStatus().GetBackups())
			if compared[target] {
				continue
			}
			compared[target] = true
			each := differences(s, func(own *admin.StatusResponse) string {
				if to, value := setting.value(own.GetBackups()); to == target {
					return value
				}
				return ""
			})
			if each != "" {
				f.add(Warning, "backup", "set the same value on each, and run systemctl reload cleatd there", "the members that back up to %s differ in %s: %s", target, setting.name, each)
			}
		}
	}
}

// durationText returns "" for a field that the member has not sent.
func durationText(d *durationpb.Duration) string {
	if d == nil {
		return ""
	}
	return d.AsDuration().String()
}

// foreignWriters reports each other cluster once, with its last write.
func (f *Findings) foreignWriters(s *admin.StatusResponse) {
	last := map[uint64]*admin.OtherHistory{}
	for _, m := range s.GetMembers() {
		for _, h := range m.GetStatus().GetBackups().GetForeignWriters() {
			if h.GetLastTime().AsTime().After(last[h.GetClusterId()].GetLastTime().AsTime()) {
				last[h.GetClusterId()] = h
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(last)) {
		who := fmt.Sprintf("another cluster, %x,", id)
		if id == s.GetClusterId() {
			who = "another cluster that runs on copies of this one's disks"
		}
		f.add(Warning, "backup", "stop it, or give it a target of its own; this warning clears a day after its last write, "+
			"or when you move its backups away: cleatctl backup list names them",
			"%s has written to %s while this one was in use, last seen at %s",
			who, cmp.Or(last[id].GetTo(), "the backup target"), last[id].GetLastTime().AsTime().Format(time.RFC3339))
	}
}

func makesBackups(s *admin.StatusResponse) bool {
	return slices.ContainsFunc(s.GetMembers(), func(m *admin.MemberStatus) bool {
		b := m.GetStatus().GetBackups()
		return b.GetEvery() != nil || b.GetContinuous() != nil
	})
}

func (f *Findings) unexportedKey(key *admin.ClusterKey) {
	f.add(Warning, "cluster key", "cleatctl ca key export FILE; keep FILE and its passphrase apart from the backups",
		"cluster key %s was never exported: if all members are lost, a backup is restored with a new CA, and every client needs a new certificate", key.GetId())
}
