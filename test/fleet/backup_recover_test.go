// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatd/cleat/raft"
)

const ignoreBackupFlag = "--ignore-newer-backup"

// forceRecovery recovers a stopped member. It requires a refusal exactly if the backup is ahead of
// the member's log, and then overrides it.
func (s *site) forceRecovery(m *machine) {
	chainIsAhead := s.isChainAhead(m) || s.isDrillAhead()
	err := m.cleatd("recover", "--force-new-cluster")
	if err == nil && chainIsAhead {
		s.t.Fatal("the member is recovered although a chain has later entries")
	}
	if err == nil {
		return
	}
	mayBeBehindSnapshot := s.snapshot != nil && s.snapshot.history == s.current() // its name has no index
	if !strings.Contains(err.Error(), ignoreBackupFlag) || !chainIsAhead && !mayBeBehindSnapshot {
		s.t.Fatalf("the member's log has all of its backup: %v", err)
	}
	s.note("the backup is ahead of the member")
	s.must(m.cleatd("recover", "--force-new-cluster", ignoreBackupFlag))
}

// isDrillAhead reports whether the members see a chain of a drill that has begun after their cluster,
// and so at a higher revision. It is encrypted. Earlier drills and histories have lower revisions.
func (s *site) isDrillAhead() bool {
	return slices.ContainsFunc(s.current().drills, func(cluster string) bool { return len(s.chainEnds(cluster)) > 0 })
}

// isChainAhead compares the names in the member's chains with the end of its log.
func (s *site) isChainAhead(m *machine) bool {
	var logTerm, logIndex uint64
	refusal := fmt.Sprint(m.cleatd("recover"))
	_, end, _ := strings.Cut(refusal, "its log ends at ")
	if _, err := fmt.Sscanf(end, "term %d, index %d", &logTerm, &logIndex); err != nil {
		s.t.Fatalf("cleatd recover shows no end of the log: %s", refusal)
	}
	return slices.ContainsFunc(s.chainEnds(identityOf(m.dataDir()).Cluster), func(e raft.LogEnd) bool {
		return e.Index > logIndex || e.Term > logTerm
	})
}

// chainEnds returns the last entry of each complete object in a cluster's chains that the members see.
func (s *site) chainEnds(cluster string) (ends []raft.LogEnd) {
	paths, err := filepath.Glob(filepath.Join(s.path("mount/backups"), "cleat-"+cluster+"-chain*", "*"))
	s.must(err)
	for _, path := range paths {
		var index, term uint64
		name := filepath.Base(path)
		_, err := fmt.Sscanf(name, "%d-%d-", &index, &term)
		// A base counts by its marker.
		if err == nil && !strings.Contains(name, ".base.") && !strings.HasSuffix(name, ".part") {
			ends = append(ends, raft.LogEnd{Term: uint64(uint32(term)), Index: index})
		}
	}
	return ends
}
