// SPDX-License-Identifier: Apache-2.0

//go:build integration

package session

import (
	"strings"
	"syscall"
	"testing"
)

// The deletion is compacted, so only the first site's lineage shows that the key is not lost.
func TestFollow_ContinuesAfterARecoveryThatHasKeptItsChanges(t *testing.T) {
	t.Parallel()
	first, second := startPlace(t, "put gone 1", "put k 1"), startCleatd(t)
	follower := second.startFollow(t, first.Endpoint())
	follower.Await(t, "Following cluster", 1)
	follower.Signal(t, syscall.SIGSTOP)
	first.recover(t)
	for _, line := range []string{"del gone", "put k 2"} {
		first.must(t, line)
	}
	first.must(t, "compaction "+revisionField(t, first.member))
	follower.Signal(t, syscall.SIGCONT)
	second.awaitValue(t, "k", "2")
	if got, want := second.must(t, "get a --from-key"), "k\n2\n"; got != want {
		t.Errorf("the second site has %q, want %q", got, want)
	}
	if got, want := revisionField(t, second), revisionField(t, first.member); got != want {
		t.Errorf("the second site is at revision %s, the first at %s", got, want)
	}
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
