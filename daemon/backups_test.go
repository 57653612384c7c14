// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// plaintext is the backup-recipients of the tests that read backups without an identity.
var plaintext = []string{settings.NoEncryption}

func (m *member) listBackups(t *testing.T) ([]archive.Backup, error) {
	store, err := m.services.backups.Admin().Store()
	if err != nil {
		return nil, err
	}
	return store.List(t.Context())
}

func TestBackups_AreSnapshotsOfTheCluster(t *testing.T) {
	dir := shortDir(t)
	o := testOptions(t, dir)
	o.Config.BackupTo, o.Config.BackupKeep = filepath.Join(dir, "backups"), "1 hourly"
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	for i := range 3 {
		m.mustPut("k", fmt.Sprint(i))
		if _, err := m.member().services.backups.Save(testContext(t), m.d.process.Config(), new(atomic.Int64), new(atomic.Int64)); err != nil {
			t.Fatal(err)
		}
	}
	all, err := m.member().listBackups(t)
	if err != nil || len(all) != 1 || all[0].Revision != m.member().storage.store.Revision() {
		t.Fatalf("%+v, %v, want one of revision %d", all, err, m.member().storage.store.Revision())
	}
	if b, err := m.member().services.backups.Admin().Make(testContext(t), new(atomic.Int64), new(atomic.Int64)); err != nil || !b.Manual {
		t.Errorf("backup now has saved %+v, %v, want a manual backup", b, err)
	}
	saved, err := file.Open(filepath.Join(o.Config.BackupTo, all[0].Name()), false)
	if err != nil {
		t.Fatal(err)
	}
	defer saved.Close()
	if _, err := backup.Check(saved.Reader, 0); err != nil {
		t.Error(err)
	}
}

// All settings of backups restart the same task.
func TestBackups_FollowReloads(t *testing.T) {
	dir := shortDir(t)
	r := beginReloading(t, testOptions(t, dir))
	r.mustPut("k", "v")
	for _, name := range []string{"one", "two"} {
		if err := r.reloadWith(func(c *settings.Config) { c.BackupTo, c.BackupRecipients = filepath.Join(dir, name), plaintext }).Err; err != nil {
			t.Fatal(err)
		}
		testprocess.Eventually(t, "a backup in the new folder", func() error {
			all, err := r.member().listBackups(t)
			if err == nil && len(all) != 1 {
				err = fmt.Errorf("%d backups, want one", len(all))
			}
			return err
		})
	}
}

// The settings of a bucket follow reloads, too, and a failure is in the status.
func TestBackups_ToABucket(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	r := beginReloading(t, testOptions(t, shortDir(t)))
	r.mustPut("k", "v")
	for range 2 {
		s := s3server.StartMemory(t)
		for ca, want := range map[string]string{"/missing/ca.pem": "/missing/ca.pem: no such file", s.CAFile: ""} {
			err := r.reloadWith(func(c *settings.Config) {
				c.BackupTo, c.BackupS3Endpoint, c.BackupS3CAFile = "s3://"+s3server.Bucket+"/"+c.Name, s.URL, ca
				c.BackupRecipients = plaintext
			}).Err
			if err != nil {
				t.Fatal(err)
			}
			testprocess.Eventually(t, "a backup or its failure", func() error {
				why := r.member().services.backups.Failure()
				if want != "" && (!strings.Contains(why, want)) || want == "" && len(s.Keys()) != 1 {
					return fmt.Errorf("the status has %v, the bucket %v", why, s.Keys())
				}
				return nil
			})
		}
	}
	if err := r.reloadWith(func(c *settings.Config) { c.BackupS3Addressing = "virtual-host" }).Err; err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "the addressing takes effect", func() error {
		if why := r.member().services.backups.Failure(); !strings.Contains(why, "virtual-host needs a host name") {
			return fmt.Errorf("the status has %v", why)
		}
		return nil
	})
}

// usedOptions returns the options of a stopped member that has a key, and so saves backups.
func usedOptions(t *testing.T) Options {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	m.mustPut("k", "v")
	must(t, m.shutdown())
	return o
}

// Members ask each other for the status every second.
func TestBackups_StatusGathersNoMetrics(t *testing.T) {
	o := usedOptions(t)
	o.Config.BackupTo = t.TempDir()
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	var gathered atomic.Bool
	m.member().Registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "gathered"}, func() float64 {
		gathered.Store(true)
		return 0
	}))
	testprocess.Eventually(t, "the status has the backup", func() error {
		if m.member().services.backups.Schedule().GetNewest() == nil {
			return errors.New("it has none")
		}
		return nil
	})
	if gathered.Load() {
		t.Error("the status has gathered all metrics")
	}
}

// The reason says what to do.
func TestBackups_WithoutTheirDisk(t *testing.T) {
	o := usedOptions(t)
	o.Config.BackupTo = filepath.Join(t.TempDir(), "not", "mounted")
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	testprocess.Eventually(t, "the status has the reason", func() error {
		if why := m.member().services.backups.Failure(); !strings.Contains(why, "mount its disk") {
			return errors.New("it has none")
		}
		return nil
	})
	_, err := m.member().services.backups.Save(testContext(t), m.d.process.Config(), new(atomic.Int64), new(atomic.Int64))
	if err == nil || !strings.Contains(err.Error(), "create the directory above it, or mount its disk") {
		t.Errorf("%v", err)
	}
	if _, err := os.Stat(filepath.Dir(o.Config.BackupTo)); err == nil {
		t.Error("it made the directory of a disk that is not mounted")
	}
}

func TestBackups_FromTheFutureAreNeitherRestoredNorPreferred(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	c := *m.d.process.Config()
	c.BackupTo = t.TempDir()
	c.BackupRecipients = plaintext
	old := m.putAndBackUp(&c)
	future := old
	future.Time = old.Time.AddDate(1, 0, 0)
	if err := os.Rename(filepath.Join(c.BackupTo, old.Name()), filepath.Join(c.BackupTo, future.Name())); err != nil {
		t.Fatal(err)
	}
	saved := m.putAndBackUp(&c)
	r, err := Restore(testOptions(t, shortDir(t)), restore.Options{File: c.BackupTo})
	if err != nil || r.SourceRevision != saved.Revision || r.DatedLater != future.Name() {
		t.Errorf("%+v, %v, want revision %d", r, err, saved.Revision)
	}
	c.BackupKeep = "1 hourly"
	saved = m.putAndBackUp(&c)
	if all, err := (archive.Folder{Path: c.BackupTo}).List(t.Context()); err != nil || len(all) != 1 || all[0] != saved {
		t.Errorf("left are %v, %v, want %v", all, err, saved)
	}
}

// The backup stays when the cluster passes its revision with other changes.
func TestBackups_KeepWhatAnOldDiskImageHasLost(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	image := filepath.Join(shortDir(t), "image")
	if err := errors.Join(m.shutdown(), os.CopyFS(image, os.DirFS(o.Config.DataDir))); err != nil {
		t.Fatal(err)
	}
	m = startMember(t, o)
	c := *m.d.process.Config()
	c.BackupTo, c.BackupKeep = t.TempDir(), "1 hourly"
	c.BackupRecipients = plaintext
	m.putAndBackUp(&c)
	lost := m.putAndBackUp(&c)
	if err := errors.Join(m.shutdown(), os.RemoveAll(o.Config.DataDir), os.Rename(image, o.Config.DataDir)); err != nil {
		t.Fatal(err)
	}
	m = startMember(t, o)
	var last archive.Backup
	for range 4 {
		last = m.putAndBackUp(&c)
	}
	lost.Diverged = true
	if all, err := (archive.Folder{Path: c.BackupTo}).List(t.Context()); err != nil || len(all) != 2 || all[0] != lost || all[1] != last {
		t.Errorf("left are %v, %v, want %v and %v", all, err, lost, last)
	}
	_, err := Restore(testOptions(t, shortDir(t)), restore.Options{File: c.BackupTo})
	if !errors.Is(err, restore.ErrWhichBackup) || !strings.Contains(err.Error(), lost.Name()) || !strings.Contains(err.Error(), last.Name()) {
		t.Fatalf("a restore of the folder: %v", err)
	}
	// An outdated member of a healthy cluster leaves the same marker.
	_, marker, _ := strings.Cut(err.Error(), "delete these markers there instead: ")
	if marker != lost.Name()+archive.DivergedSuffix {
		t.Fatalf("the error does not name the marker: %v", err)
	}
	if err := os.Remove(filepath.Join(c.BackupTo, marker)); err != nil {
		t.Fatal(err)
	}
	if r, err := Restore(testOptions(t, shortDir(t)), restore.Options{File: c.BackupTo}); err != nil || r.SourceRevision != last.Revision {
		t.Errorf("a restore without the marker: %+v, %v, want revision %d", r, err, last.Revision)
	}
}

func (m *testMember) putAndBackUp(c *settings.Config) archive.Backup {
	m.t.Helper()
	if err := m.put("k", 10); err != nil {
		m.t.Fatal(err)
	}
	saved, err := m.member().services.backups.Save(testContext(m.t), c, new(atomic.Int64), new(atomic.Int64))
	if err != nil {
		m.t.Fatal(err)
	}
	return saved
}

func TestBackups_WithKeysThatCannotDelete(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.StartMemory(t)
	s.Deny(http.MethodDelete)
	m := startMember(t, testOptions(t, shortDir(t)))
	c := *m.d.process.Config()
	c.BackupTo, c.BackupKeep, c.BackupS3Endpoint, c.BackupS3CAFile = "s3://"+s3server.Bucket, "1 hourly", s.URL, s.CAFile
	c.BackupRecipients = plaintext
	m.putAndBackUp(&c)
	last := m.putAndBackUp(&c)

	o := testOptions(t, shortDir(t))
	o.Config.BackupS3Endpoint, o.Config.BackupS3CAFile, o.Config.BackupS3Addressing = s.URL, s.CAFile, "virtual-host"
	if _, err := Restore(o, restore.Options{File: c.BackupTo}); err == nil || !strings.Contains(err.Error(), "virtual-host needs a host name") {
		t.Errorf("a restore ignores backup-s3-addressing: %v", err)
	}
	o.Config.BackupS3Addressing = "path"
	if r, err := Restore(o, restore.Options{File: c.BackupTo}); err != nil || r.SourceRevision != last.Revision {
		t.Errorf("%+v, %v, want revision %d", r, err, last.Revision)
	}
}

// The file is larger than the store, whose values are compressed.
func TestBackups_LeaveTheReserveOfTheirDisk(t *testing.T) {
	dir := shortDir(t)
	o := testOptions(t, dir)
	to := filepath.Join(dir, "backups")
	o.Config.ReserveBytes = 1 << 20
	o.faults.diskSpace = func(string) (int64, int64, error) {
		if _, err := os.Stat(to); err == nil { // another program has filled the disk
			return 5 << 20, 1 << 40, nil
		}
		return 1 << 30, 1 << 40, nil
	}
	m := startMember(t, o)
	for i := range 20 {
		m.mustPut(fmt.Sprint(i), strings.Repeat(fmt.Sprint(rand.New(rand.NewPCG(1, 1)).Perm(10_000)), 10))
	}
	c := *m.d.process.Config()
	c.BackupTo = to
	c.BackupRecipients = plaintext
	for _, when := range []string{"during", "before"} {
		_, err := m.member().services.backups.Save(testContext(t), &c, new(atomic.Int64), new(atomic.Int64))
		if left, _ := os.ReadDir(to); err == nil || !strings.Contains(err.Error(), "another disk") || len(left) > 0 {
			t.Errorf("with 5 MiB from %s a backup of 10 MB: %v, and %v is left", when, err, left)
		}
	}
}
