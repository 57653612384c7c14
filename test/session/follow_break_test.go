// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"strings"
	"syscall"
	"testing"
)

func TestFollow_ContinuesAfterARecoveryThatHasKeptItsChanges(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k 1"), startCleatd(t)
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	first.recover(t)
	first.must(t, "put k 2")
	second.awaitValue(t, "k", "2")
	if got, want := revisionField(t, second), revisionField(t, first.member); got != want {
		t.Errorf("the second site is at revision %s, the first at %s", got, want)
	}
}

// The same happens if the recovery has applied an uncommitted entry in place of the key's put.
func TestFollow_KeepsAKeyThatARecoveredSourceLacks(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put gone 1"), startCleatd(t)
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	follower.Signal(t, syscall.SIGSTOP)
	first.recover(t)
	first.must(t, "del gone")
	first.must(t, "compaction "+revisionField(t, first.member))
	follower.Signal(t, syscall.SIGCONT)
	awaitExit(t, follower, 1, `lacks keys such as "gone"`)
	second.awaitValue(t, "gone", "1")
}

func TestFollow_KeepsWhatARestoreOfItsSourceHasLost(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k 1"), startCleatd(t)
	restore := first.backUp(t)
	first.must(t, "put lost 1")
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	restore()
	awaitExit(t, follower, 1, "only up to revision 2, and this cluster has the last copy up to 3")
	second.awaitValue(t, "lost", "1")
}

func TestTakeOver_ByForceCancelsWatchersAndRaisesTheRevision(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put k 1"), startCleatd(t)
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	follower.Stop()
	connected := second.background(t, "watch", "k", "--rev=2")
	awaitOutput(t, connected, "PUT")
	first.must(t, "put k lost")
	second.must(t, "follow --take-over --force")
	second.must(t, "put k 2")
	awaitOutput(t, connected, "compacted")
	awaitOutput(t, second.background(t, "watch", "k", "--rev=4"), "compacted")
}

// revisionField returns the current revision.
func revisionField(t *testing.T, m member) string {
	t.Helper()
	_, rest, _ := strings.Cut(m.must(t, "get k -w fields"), `"Revision" : `)
	revision, _, _ := strings.Cut(rest, "\n")
	return revision
}
