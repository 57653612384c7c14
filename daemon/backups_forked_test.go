// SPDX-License-Identifier: Apache-2.0

//go:build integration

package daemon

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// A copy whose log no longer reaches back to the chain's end continues the chain after a gap. Its
// pruning will delete the only backup of the idle cluster.
func TestContinuous_LeavesAChainThatACopyHasContinuedWhileItIsIdle(t *testing.T) {
	o, copied, to := usedOptions(t), testOptions(t, shortDir(t)), t.TempDir()
	must(t, os.CopyFS(copied.Config.DataDir, os.DirFS(o.Config.DataDir)))
	continuously(&o, to)
	o.Config.ContinuousBackupKeep = 2 * time.Second
	idle := startMember(t, o)
	saved := idle.awaitArchived().Newest.Revision

	usual := copied.faults.raft
	copied = withShortLog(copied)
	copied.Config.RaftLog = o.Config.RaftLog
	other := startMember(t, copied)
	other.cutLog(idle.member().consensus.node.Status().Last + 20)
	must(t, other.shutdown())
	copied.faults.raft = usual
	continuously(&copied, to)
	startMember(t, copied).awaitGap(1, "cannot be restored")

	testprocess.Eventually(t, "the idle cluster has a chain of its own", func() error {
		if status := idle.member().services.backups.ChainStatus(); status.Chain.Number != 2 || status.Newest.Revision != saved {
			return fmt.Errorf("%+v, want chain 2 with revision %d", status, saved)
		}
		return nil
	})
	verifiedRanges(t, to, 2)
}
