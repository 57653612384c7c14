// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/raft/logstore"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// recoverWarned returns the warnings of the recovery of a stopped member.
func recoverWarned(o Options, ignoreNewerBackup bool) (warnings string, err error) {
	warn := func(text string) { warnings += text + "\n" }
	_, err = Recover(o, restore.RecoverOptions{IgnoreNewerBackup: ignoreNewerBackup, Warn: warn})
	return warnings, err
}

func checkRefusedForBackup(t *testing.T, err error, target string) {
	t.Helper()
	for _, want := range []string{"--ignore-newer-backup", "cleatd restore " + target + "/cleat-"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Fatalf("the recovery returns %v, want a refusal with %q", err, want)
		}
	}
}

// save returns when the member's target has all of its changes.
func (m *testMember) save() {
	m.t.Helper()
	if m.d.process.Config().ContinuousBackupTo == "" {
		must(m.t, second(m.saveManually()))
		return
	}
	testprocess.Eventually(m.t, "the chain has all changes", func() error {
		if s := m.member().services.backups.ChainStatus(); s.Newest.Revision == 0 || s.Exposure != 0 {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

// behindARevocation returns a stopped member whose backup has one more revocation, at the same
// revision. The member is a copy of a lone one, from before the revocation.
func behindARevocation(t *testing.T, o Options) (survivor Options, revoked *tls.Config) {
	t.Helper()
	m := startMember(t, o)
	m.mustPut("k", "v")
	revoked = m.issue()
	m.save()
	must(t, m.shutdown())
	survivor = o
	survivor.Config.DataDir = copyOptions(t, o).Config.DataDir
	m = startMember(t, o)
	m.revoke(serialOf(revoked))
	m.save()
	must(t, m.shutdown())
	return survivor, revoked
}

func withChain(t *testing.T) Options {
	o := testOptions(t, shortDir(t))
	continuously(&o, t.TempDir())
	return o
}

func withSnapshots(t *testing.T) Options {
	o := testOptions(t, shortDir(t))
	o.Config.BackupTo, o.Config.BackupRecipients = t.TempDir(), plaintext
	return o
}

func inBucket(t *testing.T, o Options, endpoint, caFile string) Options {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	o.Config.BackupS3Endpoint, o.Config.BackupS3CAFile = endpoint, caFile
	if o.Config.BackupTo != "" {
		o.Config.BackupTo = "s3://" + s3server.Bucket
	} else {
		o.Config.ContinuousBackupTo = "s3://" + s3server.Bucket
	}
	return o
}

func TestRecover_RefusesBehindABackupOrKeepsItsRevocations(t *testing.T) {
	for name, options := range map[string]func(*testing.T) Options{"chain": withChain, "snapshot": withSnapshots} {
		for _, place := range []string{"directory", "bucket"} {
			t.Run(name+" in a "+place, func(t *testing.T) {
				o := options(t)
				if place == "bucket" {
					s := s3server.StartMemory(t)
					o = inBucket(t, o, s.URL, s.CAFile)
				}
				o, revoked := behindARevocation(t, o)
				_, err := recoverWarned(o, false)
				checkRefusedForBackup(t, err, o.Config.BackupTo+o.Config.ContinuousBackupTo)
				if !errors.Is(err, ErrConfig) {
					t.Errorf("the refusal is no ErrConfig: %v", err)
				}
				if warnings, err := recoverWarned(o, true); err != nil || !strings.Contains(warnings, "are kept") {
					t.Fatalf("with the override: %q, %v", warnings, err)
				}
				m := startMember(t, o)
				m.checkRefusedAsRevoked(revoked)
				m.awaitRevoked(serialOf(revoked))
			})
		}
	}
}

func TestRecover_RunningMemberRefusesBehindABackupOrKeepsItsRevocations(t *testing.T) {
	target := t.TempDir()
	members := startThreeWith(t, func(o *Options) { continuously(o, target) })
	revoked := members[0].issue()
	members[0].mustPut("k", "v")
	members[2].has("k")
	o := members[2].restartOptions()
	must(t, members[2].shutdown())
	members[0].revoke(serialOf(revoked))
	members[0].awaitArchived()
	stopAll(members[:2])

	m := startMember(t, o)
	old := m.d.process.Dir.ClusterID()
	err := m.forceRecovery()
	checkRefusedForBackup(t, err, target)
	if status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the refusal is %v", err)
	}
	override := &admin.RecoverRequest{ForceNewCluster: true, IgnoreNewerBackup: true}
	r, err := m.adminClient().Recover(testContext(t), override)
	if err != nil || len(r.Warnings) != 1 {
		t.Fatalf("with the override: %v, %v", r, err)
	}
	m.goesOn(old)
	m.awaitRevoked(serialOf(revoked))
}

// After a crash, the state of a member without a quorum is far behind its log.
func TestRecover_ComparesTheBackupWithTheWholeLog(t *testing.T) {
	for _, log := range []string{logstore.WAL, logstore.BoltDB} {
		t.Run(log, func(t *testing.T) {
			chains, snapshots := t.TempDir(), t.TempDir()
			_, recipients := newRecipient() // so only the names can tell
			members := startThreeWith(t, func(o *Options) {
				o.Config.RaftLog, o.Config.BackupTo, o.Config.BackupRecipients = log, snapshots, recipients
				continuously(o, chains)
			})
			members[0].awaitArchived()
			o := members[0].restartOptions()
			crashAfter(t, members, func(m *testMember) {
				m.mustPut("k", "v")
				must(t, second(m.saveManually()))
				m.awaitArchived()
			})
			stopped := o
			stopped.Config.DataDir = copyOptions(t, o).Config.DataDir
			must(t, second(recoverWarned(stopped, false)))

			m := startMember(t, o)
			old := m.d.process.Dir.ClusterID()
			r, err := m.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
			if err != nil || r.Unconfirmed == 0 {
				t.Fatalf("running: %v, %v", r, err)
			}
			m.goesOn(old)
		})
	}
}

// Indexes, terms and revisions repeat after a start from an old disk image.
func TestRecover_RefusesBesideAChainWithOtherEntries(t *testing.T) {
	o, _ := behindARevocation(t, withChain(t))
	off := o
	off.Config.ContinuousBackupTo = ""
	m := startMember(t, off)
	for range 30 {
		m.mustPut("other", "history")
	}
	must(t, m.shutdown())
	_, err := recoverWarned(o, false)
	checkRefusedForBackup(t, err, o.Config.ContinuousBackupTo)
}

func TestRecover_SaysThatRevocationsNeedTheIdentity(t *testing.T) {
	for name, options := range map[string]func(*testing.T) Options{"chain": withChain, "snapshot": withSnapshots} {
		t.Run(name, func(t *testing.T) {
			o := options(t)
			_, o.Config.BackupRecipients = newRecipient()
			o, _ = behindARevocation(t, o)
			isKnownAhead := name == "chain" // the name of a snapshot has only the revision
			if isKnownAhead {
				if _, err := recoverWarned(o, false); !strings.Contains(fmt.Sprint(err), " --identity ") {
					t.Errorf("the refusal is %v", err)
				}
			}
			warnings, err := recoverWarned(o, isKnownAhead)
			if err != nil || !strings.Contains(warnings, "without the identity") || strings.Count(warnings, "\n") != 1 {
				t.Errorf("%q, %v", warnings, err)
			}
		})
	}
}

func TestRecover_DoesNotBringReplacedRecipientsBack(t *testing.T) {
	o := withChain(t)
	_, o.Config.BackupRecipients = newRecipient()
	m := startMember(t, o)
	m.awaitAgreement(o.Config.BackupRecipients[0])
	m.awaitArchived()
	must(t, m.shutdown())
	survivor := o
	survivor.Config.DataDir, survivor.Config.BackupRecipients = copyOptions(t, o).Config.DataDir, nil
	_, o.Config.BackupRecipients = newRecipient()
	m = startMember(t, o)
	m.awaitAgreement(o.Config.BackupRecipients[0])
	m.awaitArchived()
	must(t, m.shutdown())

	if warnings, err := recoverWarned(survivor, true); err != nil || !strings.Contains(warnings, "backup-recipients") {
		t.Fatalf("%q, %v", warnings, err)
	}
	startMember(t, survivor).awaitBackupNotice("it saves no backups", true)
}

func TestRecover_RepetitionIsNotRefusedAndKeepsTheRevocations(t *testing.T) {
	for _, file := range []string{datadir.RecoveredNote, "member.json.tmp"} { // before and after the new cluster ID
		t.Run(file, func(t *testing.T) {
			o, revoked := behindARevocation(t, withChain(t))
			obstacle := filepath.Join(o.Config.DataDir, file)
			must(t, os.Mkdir(obstacle, 0o700))
			if warnings, err := recoverWarned(o, true); err == nil || warnings == "" {
				t.Fatalf("the interrupted recovery: %q, %v", warnings, err)
			}
			must(t, os.Remove(obstacle), second(recoverWarned(o, false)))
			startMember(t, o).checkRefusedAsRevoked(revoked)
		})
	}
}

func TestRecover_KeepsTheRevocationsOfKeptData(t *testing.T) {
	o := withChain(t)
	survivor, revoked := behindARevocation(t, o)
	survivor.Config.ContinuousBackupTo = ""
	copyData(t, o.Config.DataDir, filepath.Join(survivor.Config.DataDir, "kept", "20270104T224608Z"))
	must(t, second(recoverWarned(survivor, false)))
	startMember(t, survivor).awaitRevoked(serialOf(revoked))
}

func TestRecover_RefusesBehindADescendant(t *testing.T) {
	for _, fact := range []string{"descends from", "may descend from"} {
		t.Run(fact, func(t *testing.T) {
			o := withChain(t)
			target, warning := o.Config.ContinuousBackupTo, "are kept"
			request := restore.Options{File: target}
			if fact == "may descend from" {
				id, recipients := newRecipient()
				o.Config.BackupRecipients, request.Identity = recipients, []byte(id.String())
				warning = "without the identity"
			}
			behind, _ := behindARevocation(t, o)
			successor := o
			successor.Config.DataDir = shortDir(t)
			must(t, second(Restore(successor, request)))
			m := startMember(t, successor)
			m.mustPut("later", "v")
			m.save()
			must(t, m.shutdown())

			_, err := recoverWarned(o, false)
			checkRefusedForBackup(t, err, target)
			if !strings.Contains(err.Error(), fact) {
				t.Errorf("the refusal is %v", err)
			}
			_, err = recoverWarned(behind, false)
			if text := fmt.Sprint(err); strings.Count(text, "log lacks") != 2 || !strings.Contains(text, target+" ") {
				t.Errorf("behind both clusters, the refusal is %v", err)
			}
			if warnings, err := recoverWarned(o, true); err != nil || !strings.Contains(warnings, warning) {
				t.Errorf("with the override: %q, %v", warnings, err)
			}
			if warnings, err := recoverWarned(successor, false); err != nil || warnings != "" {
				t.Errorf("beside its ancestor: %q, %v", warnings, err)
			}
		})
	}
}

func TestRecover_IgnoresAReadableUnrelatedCluster(t *testing.T) {
	stranger, o := withChain(t), usedOptions(t)
	m := startMember(t, stranger)
	for range 30 {
		m.mustPut("other", "cluster")
	}
	m.save()
	must(t, m.shutdown())
	continuously(&o, stranger.Config.ContinuousBackupTo)
	must(t, second(recoverWarned(o, false)))
}

func TestRecover_StartsAboveTheBackupsOfOtherClusters(t *testing.T) {
	o := usedOptions(t)
	o.Config.BackupTo = t.TempDir()
	other := archive.Backup{Cluster: 7, Time: time.Now().UTC(), Revision: 1 << 55, Encrypted: true}
	must(t, os.WriteFile(filepath.Join(o.Config.BackupTo, other.Name()), nil, 0o600))
	if r, err := Recover(o, restore.RecoverOptions{IgnoreNewerBackup: true}); err != nil || r.Revision <= other.Revision {
		t.Errorf("%+v, %v", r, err)
	}
}

func TestRecover_WarnsOfATargetThatItCannotRead(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	must(t, os.WriteFile(file, nil, 0o600))
	for target, want := range map[string]string{file: "cannot be read", file + "-unmounted/cleat": "has no backup"} {
		o := usedOptions(t)
		continuously(&o, target)
		if warnings, err := recoverWarned(o, false); err != nil || !strings.Contains(warnings, want) {
			t.Errorf("%s: %q, %v", target, warnings, err)
		}
	}
}

func TestRecover_RespondsInTimeBesideASilentBucket(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0") // it accepts nothing
	must(t, err)
	defer silent.Close()
	members := startThree(t)
	members[0].mustPut("k", "v")
	members[2].has("k")
	o := members[2].restartOptions()
	stopAll(members)
	o.Config.BackupTo, o.Config.BackupRecipients = "s3://", plaintext
	m := startMember(t, inBucket(t, o, "https://"+silent.Addr().String(), ""))
	old := m.d.process.Dir.ClusterID()

	r, err := m.adminClient().Recover(testContext(t), &admin.RecoverRequest{ForceNewCluster: true})
	if err != nil || !strings.Contains(fmt.Sprint(r.Warnings), "does not respond") {
		t.Fatalf("%v, %v", r, err)
	}
	m.goesOn(old)
}
