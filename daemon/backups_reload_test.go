// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestBackups_ContinuousOneFollowsReloads(t *testing.T) {
	for _, name := range []string{"AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_WEB_IDENTITY_TOKEN_FILE"} {
		t.Setenv(name, "")
	}
	to := t.TempDir()
	r := beginReloading(t, testOptions(t, shortDir(t)))
	service := r.member().services.backups
	// With an interval of hours, only an archiver that starts with new settings writes a piece.
	for _, change := range []func(*settings.Config){
		func(c *settings.Config) {
			c.ContinuousBackupEvery, c.ContinuousBackupTo, c.BackupRecipients = time.Second, to, plaintext
		},
		func(c *settings.Config) { c.ContinuousBackupEvery = time.Hour },
		func(c *settings.Config) { c.ContinuousBackupKeep = time.Hour },
		func(c *settings.Config) { c.ContinuousBackupEvery = 2 * time.Hour },
	} {
		r.mustPut("k", "v")
		must(t, r.reloadWith(change).Err)
		testprocess.Eventually(t, "the chain has the write", func() error {
			return want(service.ChainStatus().Newest.Revision, r.member().storage.store.Revision())
		})
	}
	// Both kinds of credentials are missing, so nothing connects.
	for _, step := range []struct{ credentials, want string }{{"keys", "no keys"}, {"web-identity", "needs a token"}} {
		must(t, r.reloadWith(func(c *settings.Config) {
			c.BackupTo, c.ContinuousBackupTo = "s3://bucket", "s3://bucket"
			c.BackupS3Endpoint, c.BackupS3Credentials = "https://127.0.0.1:1", step.credentials
		}).Err)
		testprocess.Eventually(t, "both backups use "+step.credentials, func() error {
			for _, failure := range []string{service.Failure(), service.ChainStatus().Failure} {
				if !strings.Contains(failure, step.want) {
					return fmt.Errorf("the failure is %q", failure)
				}
			}
			return nil
		})
	}
}
