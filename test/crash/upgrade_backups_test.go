// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/test/support/testage"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// A cluster of the last release keeps its backup through a rolling upgrade, in one range and with
// the same encryption. So does its restore, on a machine without backup-recipients.
func TestRollingUpgrade_KeepsTheBackup(t *testing.T) {
	previous := version(t, "previous")
	identity := testage.NewIdentity()
	identityFile := filepath.Join(t.TempDir(), "identity.txt")
	check(t, os.WriteFile(identityFile, []byte(identity.String()+"\n"), 0o600))
	for name, encrypted := range map[string]bool{"plaintext": false, "encrypted": true} {
		t.Run(name, func(t *testing.T) {
			target := t.TempDir()
			backupFlags := []string{"--continuous-backup-to=" + target, "--continuous-backup-every=1s"}
			flags, restore := backupFlags, []string{"restore", target}
			if encrypted {
				flags = slices.Concat(flags, []string{"--backup-recipients=" + identity.Recipient().String()})
				restore = append(restore, "--identity", identityFile)
			}
			c := startWith(t, [3]string{previous, previous, previous}, flags, func(*cluster) {})
			keys := []string{"before"}
			putAndAwaitBackup(t, c.clients[0], keys[0], encrypted)
			for i, m := range c.members {
				m.Cleatd = ""
				m.Restart(t)
				c.awaitHealthy()
				for j, client := range c.clients {
					keys = append(keys, fmt.Sprint("step ", i, " at ", j))
					putAndAwaitBackup(t, client, keys[len(keys)-1], encrypted)
				}
			}
			c.awaitFormat()
			keys = append(keys, "after")
			putAndAwaitBackup(t, c.clients[0], "after", encrypted)
			for _, m := range c.members {
				m.Shutdown(t)
			}

			successor := newMember(t, backupFlags...)
			if output, err := runCleatd(t, successor, restore...); err != nil {
				t.Fatalf("cleatd restore: %v\n%s", err, output)
			}
			successor.Start(t)
			client := successor.Client(t)
			defer client.Close()
			restored, err := client.Get(withTimeout(t), "", clientv3.WithFromKey(), clientv3.WithCountOnly())
			if err != nil || restored.Count != int64(len(keys)) {
				t.Errorf("the restored cluster has %v, %v, want the keys %q", restored, err, keys)
			}
			putAndAwaitBackup(t, client, "restored", encrypted)
		})
	}
}

// putAndAwaitBackup waits until the backup has a new key, and has no gap.
func putAndAwaitBackup(t *testing.T, client *clientv3.Client, key string, encrypted bool) {
	t.Helper()
	var put *clientv3.PutResponse
	testprocess.Eventually(t, "the member accepts a write", func() (err error) {
		put, err = client.Put(withTimeout(t), key, "value")
		return err
	})
	testprocess.Eventually(t, "the backup has "+key, func() error {
		list, err := admin.NewBackupClient(client.ActiveConnection()).List(withTimeout(t), &admin.ListBackupsRequest{})
		r := list.GetRanges()
		if len(r) != 1 || r[0].GetEncrypted() != encrypted || r[0].GetLastRevision() < put.Header.Revision {
			return errors.Join(fmt.Errorf("the ranges are %v, want one up to revision %d", r, put.Header.Revision), err)
		}
		return nil
	})
}
