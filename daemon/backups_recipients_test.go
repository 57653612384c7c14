// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func newRecipient() (*age.X25519Identity, []string) {
	id := testage.NewIdentity()
	return id, []string{id.Recipient().String()}
}

func (m *reloadableMember) setRecipients(recipients []string) {
	m.t.Helper()
	must(m.t, m.reloadWith(func(c *settings.Config) { c.BackupRecipients = recipients }).Err)
}

// awaitAgreement waits until the member's ledger has the value.
func (m *testMember) awaitAgreement(recipients string) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the cluster has the recipients", func() error {
		value, err := m.member().storage.machine.LedgerGet(time.Time{}, "backup", []byte("ballot/result"))
		if !strings.Contains(string(value), recipients) {
			return fmt.Errorf("the value is %q, %v, want %s", value, err, recipients)
		}
		return nil
	})
}

func (m *testMember) awaitBackupNotice(want string, fault bool) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the notice", func() error {
		notices := m.member().services.backups.Notices()
		if len(notices) != 1 || !strings.Contains(notices[0].What, want) || notices[0].Fault != fault {
			return fmt.Errorf("the notices are %v, want %q", notices, want)
		}
		return nil
	})
}

func (m *testMember) saveManually() (archive.Backup, error) {
	return m.member().services.backups.Admin().Make(testContext(m.t), new(atomic.Int64), new(atomic.Int64))
}

func checkNoPlaintext(t *testing.T, target string) {
	t.Helper()
	snapshots, _ := filepath.Glob(filepath.Join(target, "*.db")) // the patterns are valid
	objects, _ := filepath.Glob(filepath.Join(target, "*", "*.zst"))
	if found := slices.Concat(snapshots, objects); len(found) > 0 {
		t.Errorf("these are in plaintext: %q", found)
	}
}

func TestRecipients_ATargetWithoutThemStopsOnlyTheBackup(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	o.Config.BackupTo, o.Config.BackupRecipients = to, nil
	r := beginReloading(t, o)
	r.awaitWrite()
	r.awaitChainFailure("backup-recipients is not set")
	r.awaitBackupNotice("saves no backups", true)
	if _, err := r.saveManually(); !strings.Contains(fmt.Sprint(err), `["none"]`) {
		t.Errorf("a manual backup: %v, want the ways forward", err)
	}
	if found, err := os.ReadDir(to); len(found) > 0 || err != nil {
		t.Fatalf("the target has %v, %v", found, err)
	}

	id, recipients := newRecipient()
	r.setRecipients(recipients)
	r.awaitArchived()
	verifiedRanges(t, to, 1, id)
	checkNoPlaintext(t, to)
}

func TestRecipients_ChangeOnlyWhenTheVotersWithTheSettingAgree(t *testing.T) {
	to := t.TempDir()
	oldID, old := newRecipient()
	var members []*reloadableMember
	for i, name := range []string{"one", "two", "three"} {
		o := advertisedOptions(t, name)
		continuously(&o, to)
		o.Config.BackupRecipients = [][]string{old, old, nil}[i]
		o.InitIfEmpty = i == 0
		members = append(members, beginReloading(t, o))
		if i > 0 {
			members[i].join(members[0].invite(&admin.InviteRequest{}))
			members[i].awaitVoter()
		}
	}
	one, two, forgotten := members[0], members[1], members[2]
	newID, next := newRecipient()
	for _, dissent := range [][]string{plaintext, next} {
		one.setRecipients(dissent)
		one.awaitBackupNotice("differ on two", false)
		for _, leader := range []*reloadableMember{one, forgotten} {
			leader.takeLeadership()
			leader.awaitArchived()
			_, err := leader.saveManually()
			must(t, err)
		}
	}
	verifiedRanges(t, to, 1, oldID)

	two.setRecipients(next)
	forgotten.awaitAgreement(next[0])
	forgotten.awaitArchived()
	revision := forgotten.member().storage.store.Revision()
	_, err := Restore(testOptions(t, shortDir(t)), restore.Options{File: to, Identity: []byte(newID.String()), AtRevision: revision})
	must(t, err)
	checkNoPlaintext(t, to)
}

func TestRecipients_ARestoreTakesTheNewest(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	r := beginReloading(t, o)
	early := r.awaitArchived().Newest.Revision
	oldID, old := newRecipient()
	r.setRecipients(old)
	r.awaitAgreement(old[0])
	named, err := r.saveManually()
	must(t, err)
	id, recipients := newRecipient()
	r.setRecipients(recipients)
	r.awaitAgreement(recipients[0])
	r.awaitArchived()
	must(t, r.shutdown())
	restoreWith := func(request restore.Options) (*testMember, string) {
		o, own := testOptions(t, shortDir(t)), t.TempDir()
		continuously(&o, own)
		o.Config.BackupRecipients = nil
		_, err := Restore(o, request)
		must(t, err)
		return startMember(t, o), own
	}

	m, own := restoreWith(restore.Options{File: to, AtRevision: early, Identity: []byte(id.String())})
	m.awaitArchived()
	verifiedRanges(t, own, 1, id)
	checkNoPlaintext(t, own)

	// Without the newest identity, the value of the named snapshot is known to be outdated.
	m, own = restoreWith(restore.Options{File: filepath.Join(to, named.Name()), Identity: []byte(oldID.String())})
	m.awaitChainFailure("backup-recipients is not set")
	if found, err := os.ReadDir(own); len(found) > 0 || err != nil {
		t.Errorf("the target has %v, %v", found, err)
	}
}

// A cluster of an older version has no value, like these restored ones. test/crash upgrades a real one.
func TestRecipients_AreNoneWithoutADecisionOnlyIfTheTargetHasPlaintext(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	r := beginReloading(t, o)
	r.awaitArchived()
	saved, err := r.saveManually()
	must(t, err)
	copied := filepath.Join(t.TempDir(), "copy.db")
	must(t, os.Link(filepath.Join(to, saved.Name()), copied))
	restoreWith := func(target string) *testMember {
		o := testOptions(t, shortDir(t))
		continuously(&o, target)
		o.Config.BackupRecipients = nil
		_, err := Restore(o, restore.Options{File: copied})
		must(t, err)
		return startMember(t, o)
	}

	m := restoreWith(to)
	m.awaitArchived()
	other := *m.d.process.Config()
	other.BackupTo = t.TempDir()
	if _, err := m.member().services.backups.Save(testContext(t), &other, new(atomic.Int64), new(atomic.Int64)); err == nil {
		t.Error("the plaintext of one target has decided for another")
	}
	must(t, m.shutdown())
	restoreWith(t.TempDir()).awaitChainFailure("backup-recipients is not set")

	_, recipients := newRecipient()
	r.setRecipients(recipients)
	r.awaitArchived()
	restoreWith(to).awaitChainFailure("backup-recipients is not set")
}

func TestRecipients_ALearnerWithOthersSavesItsLastWritesForTheClusters(t *testing.T) {
	to := t.TempDir()
	id, recipients := newRecipient()
	o := advertisedOptions(t, "one")
	o.Config.BackupRecipients = recipients
	saveOnlyAtStops(t, &o, to)
	leader := startMember(t, o)
	o = advertisedOptions(t, "two")
	saveOnlyAtStops(t, &o, to)
	_, o.Config.BackupRecipients = newRecipient()
	follower := startMember(t, withoutCluster(o))
	follower.join(leader.invite(&admin.InviteRequest{Learner: true}))
	follower.awaitWrite()
	acknowledged := follower.member().storage.store.Revision()
	must(t, follower.shutdown())
	if ranges := verifiedRanges(t, to, 1, id); ranges[len(ranges)-1].Last.Revision < acknowledged {
		t.Errorf("the chain has %v, want revision %d", ranges, acknowledged)
	}
	if foreign, _ := filepath.Glob(fmt.Sprintf("%s/*/*%08x*", to, chain.Keys(o.Config.BackupRecipients).Fingerprint())); foreign != nil {
		t.Errorf("the learner has written %v for its own recipients", foreign)
	}
}
