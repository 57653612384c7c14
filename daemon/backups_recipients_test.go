// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/testsupport/testprocess"
)

// The leader has written the chain, and is then reconfigured while the target is unreachable.
// The follower must not defer to it, because it will never continue the chain.
func TestContinuous_HasAllWritesAfterTheStopOfAFollowerIfTheLeaderWasReconfigured(t *testing.T) {
	id, recipients := newRecipient()
	for name, change := range map[string]func(*settings.Config){
		"new recipients": func(c *settings.Config) { c.BackupRecipients = recipients },
		"another target": func(c *settings.Config) { c.ContinuousBackupTo += "2" },
		"no backups":     func(c *settings.Config) { c.ContinuousBackupTo = "" },
	} {
		t.Run(name, func(t *testing.T) {
			mount, away := filepath.Join(t.TempDir(), "mount"), filepath.Join(t.TempDir(), "away")
			shared := filepath.Join(mount, "backups")
			mkdir(t, mount)
			o := advertisedOptions(t, "one")
			_, o.Config.BackupRecipients = newRecipient()
			saveOnlyAtStops(t, &o, shared)
			leader := beginReloading(t, o)
			leader.awaitRestorable()
			o = advertisedOptions(t, "two")
			o.Config.BackupRecipients = recipients
			saveOnlyAtStops(t, &o, shared)
			follower := startMember(t, o)
			follower.join(leader.invite(&admin.InviteRequest{Learner: true}))

			before := leader.recipientsOf(leader.testMember)
			must(t, os.Rename(mount, away), os.WriteFile(mount, nil, 0o600), leader.reloadWith(change).Err)
			testprocess.Eventually(t, "the follower knows of the reload", func() error {
				if follower.recipientsOf(leader.testMember) == before {
					return errors.New("the ledger has the old settings")
				}
				return nil
			})
			follower.awaitWrite()
			acknowledged := follower.member().store.Revision()
			must(t, leader.shutdown(), os.Remove(mount), os.Rename(away, mount), follower.shutdown())
			if ranges := verifiedRanges(t, shared, 1, id); ranges[len(ranges)-1].Last.Revision < acknowledged {
				t.Errorf("the chain has %v, want revision %d", ranges, acknowledged)
			}
		})
	}
}

// recipientsOf returns what this member's ledger says about the recipients of another.
func (m *testMember) recipientsOf(other *testMember) string {
	view := other.member().view
	value, err := m.member().machine.LedgerGet(time.Time{}, "backup", fmt.Appendf(nil, "recipients/%x/%x", view.ClusterID, view.Self))
	must(m.t, err)
	return string(value)
}
