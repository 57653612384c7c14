// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// continuously turns the continuous backup on, in plaintext unless the member has recipients.
func continuously(o *Options, to string) {
	o.Config.ContinuousBackupTo, o.Config.ContinuousBackupEvery = to, time.Second
	if o.Config.BackupRecipients == nil {
		o.Config.BackupRecipients = plaintext
	}
}

// awaitArchived writes a key, and waits until the member knows that its chain has it.
func (m *testMember) awaitArchived() (status backups.ChainStatus) {
	m.t.Helper()
	m.awaitWrite()
	revision := m.member().storage.store.Revision()
	testprocess.Eventually(m.t, "the chain has the write", func() error {
		status = m.member().services.backups.ChainStatus()
		if status.Newest.Revision < revision || status.Failure != "" || status.Exposure != 0 {
			return fmt.Errorf("%+v, want revision %d", status, revision)
		}
		return nil
	})
	return status
}

func (m *testMember) awaitChainFailure(want string) {
	m.t.Helper()
	testprocess.Eventually(m.t, "the failure is in the status", func() error {
		if status := m.member().services.backups.ChainStatus(); !strings.Contains(status.Failure, want) || status.Exposure == 0 {
			return fmt.Errorf("%+v, want %q", status, want)
		}
		return nil
	})
}

// awaitGap polls, because a base is in the chain before its gap is in the status.
func (m *testMember) awaitGap(number int, want string) {
	m.t.Helper()
	m.awaitArchived()
	testprocess.Eventually(m.t, "the gap is in the status", func() error {
		if status := m.member().services.backups.ChainStatus(); status.Chain.Number != number || !strings.Contains(status.Gap, want) {
			return fmt.Errorf("%+v, want chain %d and %q", status, number, want)
		}
		return nil
	})
}

// verifiedRanges returns those of the only chain with that number.
func verifiedRanges(t *testing.T, place string, number int, ids ...age.Identity) []chain.Range {
	t.Helper()
	store := archive.Folder{Path: place}.Objects()
	all, err := chain.List(t.Context(), store, 0)
	if err != nil || len(all) < number {
		t.Fatalf("the chains are %v, %v", all, err)
	}
	c, err := chain.Open(t.Context(), store, all[number-1])
	must(t, err)
	if replayed, err := c.Verify(t.Context(), chain.Options{Dir: filepath.Join(t.TempDir(), "replay"), Identities: ids}); !replayed || err != nil {
		t.Fatalf("replayed: %t, %v", replayed, err)
	}
	return c.Ranges()
}

func TestContinuous_SurvivesLeadersAndRestarts(t *testing.T) {
	shared := t.TempDir()
	members := startThreeWith(t, func(o *Options) { continuously(o, shared) })
	members[0].awaitArchived()
	members[1].takeLeadership()
	members[2].awaitArchived()
	must(t, members[1].shutdown())
	status := members[0].awaitArchived()
	if ranges := verifiedRanges(t, shared, 1); status.Chain.Number != 1 || ranges[len(ranges)-1].Last.Revision < status.Newest.Revision {
		t.Errorf("%v has %v, want revision %d", status.Chain, ranges, status.Newest.Revision)
	}
}

func TestContinuous_IsWrittenByAFollowerThatAloneHasIt(t *testing.T) {
	own, started := t.TempDir(), 0
	members := startThreeWith(t, func(o *Options) {
		started++
		if started == 3 {
			continuously(o, own)
		}
	})
	members[2].awaitArchived()
	verifiedRanges(t, own, 1)
}

func TestContinuous_BeginsAnotherChainAfterAnOldDiskImage(t *testing.T) {
	o, image, to := usedOptions(t), filepath.Join(shortDir(t), "image"), t.TempDir()
	continuously(&o, to)
	m := startMember(t, o)
	m.awaitArchived()
	must(t, m.shutdown(), os.CopyFS(image, os.DirFS(o.Config.DataDir)))
	m = startMember(t, o)
	m.awaitArchived()
	m.mustPut("lost", "at a clean stop, too")
	lost := m.member().storage.store.Revision()
	must(t, m.shutdown(), os.RemoveAll(o.Config.DataDir), os.Rename(image, o.Config.DataDir))

	// Indexes, terms and revisions repeat, so only the digest differs.
	off := o
	off.Config.ContinuousBackupTo = ""
	m = startMember(t, off)
	for range 20 {
		m.mustPut("other", "history")
	}
	must(t, m.shutdown())
	startMember(t, o).awaitGap(2, "old disk image")
	if ranges := verifiedRanges(t, to, 1); len(ranges) != 1 || ranges[0].Last.Revision != lost {
		t.Errorf("the first chain has %v, want one range up to revision %d", ranges, lost)
	}
	verifiedRanges(t, to, 2)
}

// The log of a recovered member lacks the entry at which its state ends.
func TestContinuous_BeginsAfterARecoveryWithoutAWrite(t *testing.T) {
	o := usedOptions(t)
	continuously(&o, t.TempDir())
	_, err := Recover(o, restore.RecoverOptions{})
	must(t, err)
	m := startMember(t, o)
	testprocess.Eventually(t, "the first base", func() error {
		status := m.member().services.backups.ChainStatus()
		if strings.Contains(status.Failure, "truncated") {
			t.Fatalf("the status is %+v", status)
		} else if status.Newest.Revision == 0 {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
	verifiedRanges(t, o.Config.ContinuousBackupTo, 1)
}

func TestContinuous_ReportsAGap(t *testing.T) {
	o, disk := testOptions(t, shortDir(t)), t.TempDir()
	usual := o.faults.raft
	o = withShortLog(o)
	continuously(&o, filepath.Join(disk, "mount", "backups"))
	mkdir(t, filepath.Join(disk, "mount"))
	m := startMember(t, o)
	m.awaitArchived()
	must(t, os.Rename(filepath.Join(disk, "mount"), filepath.Join(disk, "away")))
	m.awaitWrite()
	m.awaitChainFailure("mount its disk")
	m.cutLog(m.member().consensus.node.Status().Last)
	// The restart ends the backoff, which has grown meanwhile, and restores the usual log.
	must(t, m.shutdown(), os.Rename(filepath.Join(disk, "away"), filepath.Join(disk, "mount")))
	o.faults.raft = usual
	m = startMember(t, o)
	m.awaitGap(1, "cannot be restored")
	if ranges := verifiedRanges(t, o.Config.ContinuousBackupTo, 1); len(ranges) < 2 {
		t.Errorf("the chain has %v, want a range on each side of the gap", ranges)
	}
	must(t, os.Rename(o.Config.ContinuousBackupTo, filepath.Join(disk, "emptied")))
	m.awaitGap(1, "were missing")
}

func TestContinuous_ReportsAChainThatVanishedDuringAStop(t *testing.T) {
	o := usedOptions(t)
	continuously(&o, filepath.Join(t.TempDir(), "backups"))
	m := startMember(t, o)
	m.awaitArchived()
	testprocess.Eventually(t, "the ledger names the target", func() error {
		key := fmt.Appendf(nil, "target/%x/%x", m.member().view.get().ClusterID, m.member().view.get().Self)
		if target, err := m.member().storage.machine.LedgerGet(time.Time{}, "backup", key); target == nil {
			return fmt.Errorf("it has none: %v", err)
		}
		return nil
	})
	must(t, m.shutdown(), os.RemoveAll(o.Config.ContinuousBackupTo))
	startMember(t, o).awaitGap(1, "were missing")
}

func TestContinuous_FindsItsChainOnADiskThatIsMountedLate(t *testing.T) {
	o, disk := withShortLog(testOptions(t, shortDir(t))), t.TempDir()
	mount, away := filepath.Join(disk, "mount"), filepath.Join(disk, "away")
	continuously(&o, filepath.Join(mount, "backups"))
	mkdir(t, mount)
	m := startMember(t, o)
	first := filepath.Join(o.Config.ContinuousBackupTo, m.awaitArchived().Chain.String())
	must(t, m.shutdown(), os.CopyFS(strings.TrimSuffix(first, "1")+"2", os.DirFS(first)), os.Rename(mount, away))
	m = startMember(t, o)
	m.awaitWrite()
	m.awaitChainFailure("mount its disk")
	m.cutLog(m.member().consensus.node.Status().Last)
	must(t, os.Rename(away, mount))
	if status := m.awaitArchived(); status.Chain.Number != 2 {
		t.Errorf("it continues %v, which may have another history", status.Chain)
	}
}

func TestContinuous_FollowsItsRecipients(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	r := beginReloading(t, o)
	r.awaitArchived()
	id := testage.NewIdentity()
	must(t, r.reloadWith(func(c *settings.Config) { c.BackupRecipients = []string{id.Recipient().String()} }).Err)
	testprocess.Eventually(t, "an encrypted base", func() error {
		if found, _ := filepath.Glob(filepath.Join(to, "*", "*.verified")); len(found) != 2 {
			return fmt.Errorf("the bases are %v", found)
		}
		return nil
	})
	r.awaitArchived()
	verifiedRanges(t, to, 1, id)
	r.awaitAgreement(id.Recipient().String())
	r.setRecipients(nil)
	r.awaitArchived()
	if ranges := verifiedRanges(t, to, 1, id); ranges[0].Bases != 2 {
		t.Errorf("without the setting the chain has %+v, want no further base", ranges)
	}
	r.setRecipients(plaintext)
	r.awaitArchived()
	must(t, second(Restore(testOptions(t, shortDir(t)), restore.Options{File: to})))
}

// stoppedLoneFollower returns the options of a learner that alone has a chain, for new recipients.
func stoppedLoneFollower(t *testing.T) (Options, age.Identity) {
	leader, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	continuously(&o, t.TempDir())
	_, o.Config.BackupRecipients = newRecipient()
	follower := startMember(t, withoutCluster(o))
	follower.join(leader.invite(&admin.InviteRequest{Learner: true}))
	follower.awaitArchived()
	must(t, follower.shutdown())
	var id age.Identity
	id, o.Config.BackupRecipients = newRecipient()
	return o, id
}

func (m *testMember) awaitRestorable() {
	m.t.Helper()
	testprocess.Eventually(m.t, "a restorable moment", func() error {
		if status := m.member().services.backups.ChainStatus(); status.Newest.Revision == 0 {
			return fmt.Errorf("%+v", status)
		}
		return nil
	})
}

func TestContinuous_FollowsTheRecipientsOfAnIdleFollowerThatAloneHasIt(t *testing.T) {
	o, id := stoppedLoneFollower(t)
	startMember(t, o).awaitRestorable()
	verifiedRanges(t, o.Config.ContinuousBackupTo, 1, id)
}

func TestContinuous_HasAllWritesAfterTheStopOfALoneFollowerWithNewRecipients(t *testing.T) {
	o, id := stoppedLoneFollower(t)
	o.Config.ContinuousBackupEvery = time.Hour
	follower := startMember(t, o)
	follower.awaitWrite()
	acknowledged := follower.member().storage.store.Revision()
	must(t, follower.shutdown())
	if ranges := verifiedRanges(t, o.Config.ContinuousBackupTo, 1, id); ranges[len(ranges)-1].Last.Revision < acknowledged {
		t.Errorf("the chain has %v, want revision %d", ranges, acknowledged)
	}
}

// The backup is off until the restart, so that the base cannot come earlier.
func TestContinuous_RemembersThatItsChainIsBroken(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	r := beginReloading(t, o)
	broken := r.awaitArchived().Newest.Revision
	must(t, r.reloadWith(func(c *settings.Config) { c.ContinuousBackupTo = "" }).Err)
	must(t, r.member().services.backups.MarkBroken(t.Context()), r.shutdown())
	m := startMember(t, o)
	m.awaitRestorable()
	if ranges := verifiedRanges(t, to, 1); len(ranges) != 1 || ranges[0].Bases != 2 {
		t.Errorf("the chain has %+v, want a second base after revision %d", ranges, broken)
	}
}

// The member stops before the base for the wrong recipients is complete.
func TestContinuous_WritesABaseAfterAPieceForOtherRecipients(t *testing.T) {
	o, to := usedOptions(t), t.TempDir()
	continuously(&o, to)
	var ids [2]*age.X25519Identity
	for i := range ids {
		ids[i] = testage.NewIdentity()
	}
	runWith := func(id *age.X25519Identity) int64 {
		o.Config.BackupRecipients = []string{id.Recipient().String()}
		m := startMember(t, o)
		promised := m.awaitArchived().Newest.Revision
		must(t, m.shutdown())
		return promised
	}
	runWith(ids[0])
	runWith(ids[1])
	wrong, _ := filepath.Glob(fmt.Sprintf("%s/*/*-k%08x-*.verified", to, chain.Keys(o.Config.BackupRecipients).Fingerprint()))
	for _, marker := range wrong {
		must(t, os.Remove(marker))
	}
	promised := runWith(ids[0])
	if ranges := verifiedRanges(t, to, 1, ids[0]); len(wrong) == 0 || ranges[len(ranges)-1].Last.Revision < promised {
		t.Errorf("without %v the chain has %v, want revision %d", wrong, ranges, promised)
	}
}

// saveOnlyAtStops gives a founder a chain, and then an interval that never ends.
func saveOnlyAtStops(t *testing.T, o *Options, shared string) {
	continuously(o, shared)
	if o.Config.Name == "one" {
		founder := startMember(t, *o)
		founder.awaitArchived()
		must(t, founder.shutdown())
	}
	o.Config.ContinuousBackupEvery = time.Hour
}

func TestContinuous_HasAllWritesAfterTheLeaderStopsFirst(t *testing.T) {
	shared := t.TempDir()
	members := startThreeWith(t, func(o *Options) { saveOnlyAtStops(t, o, shared) })
	members[0].takeLeadership()
	must(t, members[0].shutdown())
	members[2].awaitWrite()
	acknowledged := members[2].member().storage.store.Revision()
	must(t, members[1].shutdown(), members[2].shutdown())
	if ranges := verifiedRanges(t, shared, 1); ranges[len(ranges)-1].Last.Revision < acknowledged {
		t.Errorf("the chain has %v, want revision %d", ranges, acknowledged)
	}
}

func TestContinuous_GetsABaseButNoNewChainFromTheMemberThatStopsLast(t *testing.T) {
	for _, chainExists := range []bool{true, false} {
		t.Run(fmt.Sprint("the chain exists: ", chainExists), func(t *testing.T) {
			to := t.TempDir()
			members := startThreeWith(t, func(o *Options) {
				if o.Config.Name == "one" {
					saveOnlyAtStops(t, o, to)
				}
			})
			members[0].awaitWrite()
			must(t, members[0].member().services.backups.MarkBroken(t.Context()), members[1].shutdown(), members[2].shutdown())
			want := 2
			if !chainExists {
				want = 0
				must(t, os.Rename(to, filepath.Join(t.TempDir(), "moved")))
			}
			must(t, members[0].shutdown())
			if bases, _ := filepath.Glob(filepath.Join(to, "*", "*.verified")); len(bases) != want {
				t.Errorf("the bases are %v, want %d", bases, want)
			}
		})
	}
}

func TestContinuous_BeginsAtTheLatestAtAStop(t *testing.T) {
	o, to := testOptions(t, shortDir(t)), t.TempDir()
	continuously(&o, to)
	o.Config.ContinuousBackupEvery = time.Hour
	m := startMember(t, o)
	m.mustPut("k", "v")
	must(t, m.shutdown())
	if ranges := verifiedRanges(t, to, 1); ranges[0].Last.Revision != 2 {
		t.Errorf("the chain has %v, want revision 2", ranges)
	}
}

func TestContinuous_InABucketThatRefusesWrites(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s, o := s3server.StartMemory(t), testOptions(t, shortDir(t))
	continuously(&o, "s3://"+s3server.Bucket)
	o.Config.BackupS3Endpoint, o.Config.BackupS3CAFile = s.URL, s.CAFile
	r := beginReloading(t, o)
	surplus := r.awaitArchived().Chain.String() + "/00000000000000000000-abandoned.base.zst"
	s.Deny(http.MethodPut)
	r.awaitWrite()
	written := time.Now()
	checkExposure := func(m *testMember, after, failure string) {
		m.awaitChainFailure(failure)
		if least, status := time.Since(written), m.member().services.backups.ChainStatus(); status.Exposure < least {
			t.Errorf("after %s the status is %+v, but a write has been missing for %v", after, status, least)
		}
	}
	checkExposure(r.testMember, "the failure", "s3://")
	must(t, r.reloadWith(func(c *settings.Config) { c.BackupS3CAFile = "/missing/ca.pem" }).Err)
	checkExposure(r.testMember, "a reload", "/missing/ca.pem")
	must(t, r.shutdown())
	s.Put(surplus, nil, 0)
	checkExposure(startMember(t, o), "a restart", "s3://")
	testprocess.Eventually(t, "pruning frees space", func() error {
		if keys := s.Keys(); slices.Contains(keys, surplus) {
			return fmt.Errorf("the bucket has %v", keys)
		}
		return nil
	})
}
