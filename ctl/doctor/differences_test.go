// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cleatd/cleat/admin"
)

func TestAdvise_ComparesTheClientPorts(t *testing.T) {
	file := func(issuers ...string) *admin.ClientTLS { // each is NAME or NAME/KEY
		port := &admin.ClientTLS{MinVersion: "TLS1.3", CertFile: true}
		for _, text := range issuers {
			name, key, _ := strings.Cut(text, "/")
			port.Issuers = append(port.Issuers, &admin.CertificateIssuer{Name: name, KeyId: []byte(key)})
		}
		return port
	}
	plain := &admin.ClientTLS{MinVersion: "TLS1.3"}
	type ports = [3]*admin.ClientTLS
	for name, c := range map[string]struct {
		ports ports
		want  string
	}{
		"the defaults":                  {ports{plain, plain, plain}, ""},
		"an older member":               {ports{file("ca/1"), nil, file("ca/1")}, ""},
		"a leaf without a key ID":       {ports{file("ca/1"), file("ca"), file("ca/1")}, ""},
		"intermediates of one root":     {ports{file("east/1", "root/3"), file("west/2", "root/3"), file("root/3")}, ""},
		"a file that is not loaded":     {ports{file("ca/1"), file(), file("ca/1")}, ""},
		"one lacks cert-file":           {ports{file("ca/1"), plain, file("ca/1")}, `^warning the members differ in cert-file.*not set on \w+; set on`},
		"another CA":                    {ports{file("ca"), file("ca"), file("other")}, `^warning .*unrelated issuers.*"other" on`},
		"another CA with an equal name": {ports{file("ca/1"), file("ca/2"), file("ca/1")}, `^warning .*unrelated issuers.*"ca" with key ID 32 on`},
		"another minimum version":       {ports{plain, {MinVersion: "TLS1.2"}, plain}, `^warning the members differ in tls-min-version.*TLS1.2 on \w+; TLS1.3 on`},
	} {
		s := healthyCluster()
		for i, m := range s.Members {
			m.Status.ClientTls = c.ports[i]
		}
		wantFinding(t, name, Advise(s, time.Now()), c.want)
	}
}

// adviseBackups returns the findings for three members with equal backups, after a change on the third.
func adviseBackups(change func(third *admin.BackupSchedule)) (texts []string) {
	s := healthyCluster()
	for _, m := range s.Members {
		m.Status.Backups = &admin.BackupSchedule{
			To: "/s", Every: durationpb.New(time.Hour), Keep: "1 hourly", Recipients: "aa",
			Continuous: &admin.ContinuousBackup{To: "/c", Every: durationpb.New(time.Second), Keep: durationpb.New(time.Hour)},
		}
	}
	change(s.Members[2].Status.Backups)
	for _, f := range Advise(s, time.Now()) {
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
