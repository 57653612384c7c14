// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"cmp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// adviseBackups returns the findings for three members with equal backups, after a change on the third.
func adviseBackups(change func(third *admin.BackupSchedule)) (texts []string) {
	now := time.Now()
	s := healthyCluster(now)
	slices.SortFunc(s.Members, func(a, b *admin.MemberStatus) int { return cmp.Compare(a.Id, b.Id) })
	for _, m := range s.Members {
		m.Status.Backups = &admin.BackupSchedule{
			To: "/s", Every: durationpb.New(time.Hour), Keep: "1 hourly", Recipients: "aa",
			Continuous: &admin.ContinuousBackup{To: "/c", Every: durationpb.New(time.Second), Keep: durationpb.New(time.Hour)},
		}
	}
	change(s.Members[2].Status.Backups)
	for _, f := range Advise(s, now) {
		texts = append(texts, f.What)
	}
	return texts
}

func TestAdvise_ReportsBackupSettingsThatDiffer(t *testing.T) {
	minute := durationpb.New(time.Minute)
	for want, change := range map[string]func(*admin.BackupSchedule){
		"after a stop: /c on one, two; none on three":                               (*admin.BackupSchedule).Reset,
		"after a stop: /c on one, two; /typo on three":                              func(b *admin.BackupSchedule) { b.Continuous.To = "/typo" },
		"to /c differ in continuous-backup-keep: 1h0m0s on one, two; 1m0s on three": func(b *admin.BackupSchedule) { b.Continuous.Keep = minute },
		"to /c differ in continuous-backup-every: 1m0s on three; 1s on one, two":    func(b *admin.BackupSchedule) { b.Continuous.Every = minute },
		"to /s differ in backup-keep: 1 hourly on one, two; 2 hourly on three":      func(b *admin.BackupSchedule) { b.Keep = "2 hourly" },
		"to /s differ in backup-every: 1h0m0s on one, two; 1m0s on three":           func(b *admin.BackupSchedule) { b.Every = minute },
	} {
		if got := adviseBackups(change); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestAdvise_AcceptsSupportedBackupSetups(t *testing.T) {
	for name, change := range map[string]func(*admin.BackupSchedule){
		"equal settings":       func(*admin.BackupSchedule) {},
		"a hidden target":      func(b *admin.BackupSchedule) { b.Continuous.To = "" },
		"an older member":      func(b *admin.BackupSchedule) { b.Recipients, b.Keep, b.Continuous.Keep = "", "", nil },
		"snapshots of its own": func(b *admin.BackupSchedule) { b.To, b.Keep = "/own", "2 hourly" },
	} {
		if got := adviseBackups(change); len(got) > 0 {
			t.Errorf("%s: %q", name, got)
		}
	}
}

func TestAdvise_ReportsEachForeignWriterOnce(t *testing.T) {
	for want, id := range map[string]uint64{"another cluster, d1, has written to /c": 0xd1, "copies of this one's disks has written to /c": 0xc1} {
		got := adviseBackups(func(b *admin.BackupSchedule) {
			b.ForeignWriters = []*admin.OtherHistory{
				{To: "/s", ClusterId: id, LastTime: &timestamppb.Timestamp{Seconds: 1}}, {To: "/c", ClusterId: id, LastTime: &timestamppb.Timestamp{Seconds: 2}},
			}
		})
		if len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
