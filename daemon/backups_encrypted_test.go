// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"filippo.io/age"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/test/support/s3server"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestBackups_AreEncryptedAfterAReload(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", s3server.ID)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3server.Secret)
	t.Setenv("AWS_SESSION_TOKEN", "")
	s := s3server.StartMemory(t)
	id := testage.NewIdentity()
	r := beginReloading(t, testOptions(t, shortDir(t)))
	r.mustPut("marker-key", "marker-value")
	for _, place := range []string{t.TempDir(), "s3://" + s3server.Bucket} {
		must(t, r.reloadWith(func(c *settings.Config) {
			c.BackupTo, c.BackupRecipients = place, []string{id.Recipient().String()}
			c.BackupS3Endpoint, c.BackupS3CAFile = s.URL, s.CAFile
		}).Err)
		var all []archive.Backup
		testprocess.Eventually(t, "a scheduled backup", func() error {
			var err error
			all, err = r.member().listBackups(t)
			if err == nil && len(all) == 0 {
				return errors.New("there is none")
			}
			return err
		})
		manual, err := r.member().services.backups.Admin().Make(testContext(t), new(atomic.Int64), new(atomic.Int64))
		must(t, err)
		store, err := r.member().services.backups.Admin().Store()
		must(t, err)
		for _, b := range append(all, manual) {
			checkEncryptedSnapshot(t, store, b, id)
		}
	}
	s.Corrupt()
	if _, err := r.member().services.backups.Admin().Make(testContext(t), new(atomic.Int64), new(atomic.Int64)); !strings.Contains(fmt.Sprint(err), "other data than was sent") {
		t.Errorf("a bucket that corrupts the ciphertext: %v", err)
	}
}

func checkEncryptedSnapshot(t *testing.T, store archive.Store, b archive.Backup, id age.Identity) {
	t.Helper()
	f, err := store.Open(t.Context(), b, t.TempDir(), func() error { return nil })
	must(t, err)
	defer f.Close()
	stored, err := io.ReadAll(io.NewSectionReader(f, 0, b.Size+1))
	must(t, err)
	if !strings.HasSuffix(b.Name(), ".db.age") || b.Truncated() || int64(len(stored)) != b.Size || bytes.Contains(stored, []byte("marker-")) {
		t.Fatalf("%+v has %d bytes, or is not encrypted", b, len(stored))
	}
	plain, err := agefile.DecryptToTemp(bytes.NewReader(stored), []age.Identity{id}, t.TempDir(), nil)
	must(t, err)
	if data, err := io.ReadAll(plain); err != nil || !bytes.Contains(data, []byte("marker-key")) || !bytes.Contains(data, []byte("marker-value")) {
		t.Errorf("the plaintext of %s lacks the markers: %v", b.Name(), err)
	}
	saved, err := file.FromFile(plain, b.Name(), false, new(atomic.Int64))
	must(t, err)
	_, err = backup.Check(saved.Reader, 0)
	must(t, errors.Join(err, saved.Close()))
}

func TestBackups_PruneBothKindsByOneRule(t *testing.T) {
	id, err := age.GenerateHybridIdentity()
	must(t, err)
	m := startMember(t, testOptions(t, shortDir(t)))
	plain := *m.d.process.Config()
	plain.BackupTo, plain.BackupKeep = t.TempDir(), "1 hourly"
	plain.BackupRecipients = plaintext
	encrypted := plain
	encrypted.BackupRecipients = []string{id.Recipient().String()}
	dir := archive.Folder{Path: plain.BackupTo}

	cut := m.putAndBackUp(&encrypted)
	must(t, os.Truncate(filepath.Join(dir.Path, cut.Name()), 4096))
	diverged := m.putAndBackUp(&encrypted)
	must(t, dir.MarkDiverged(t.Context(), diverged))
	abandoned := filepath.Join(dir.Path, cut.Name()+".1.part")
	must(t, os.WriteFile(abandoned, nil, 0o600))
	must(t, os.Chtimes(abandoned, cut.Time, cut.Time.Add(-2*archive.AbandonedAfter)))
	for _, c := range []*settings.Config{&plain, &encrypted, &encrypted, &plain} {
		want := []string{cut.Name(), diverged.Name(), diverged.Name() + archive.DivergedSuffix, m.putAndBackUp(c).Name()}
		entries, err := os.ReadDir(dir.Path)
		must(t, err)
		if len(entries) != len(want) || slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !slices.Contains(want, e.Name()) }) {
			t.Errorf("the folder has %v, want %v", entries, want)
		}
	}
}

func TestBackups_ManualOnesGoToTheContinuousBackup(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ContinuousBackupTo = filepath.Join(shortDir(t), "backups")
	o.Config.BackupRecipients = plaintext
	m := startMember(t, o)
	m.mustPut("k", "v")
	saved, err := m.member().services.backups.Admin().Make(testContext(t), new(atomic.Int64), new(atomic.Int64))
	must(t, err)
	if all, err := (archive.Folder{Path: o.Config.ContinuousBackupTo}).List(t.Context()); err != nil || !slices.Equal(all, []archive.Backup{saved}) {
		t.Errorf("the folder has %v, %v, want only %v", all, err, saved)
	}
}
