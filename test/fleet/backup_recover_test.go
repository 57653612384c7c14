// SPDX-License-Identifier: Apache-2.0

//go:build integration

package fleet

import (
	"fmt"
	"path/filepath"
	"strings"
)

const ignoreBackupFlag = "--ignore-newer-backup"

// forceRecovery recovers a stopped member. It requires a refusal exactly if the backup is ahead of
// the member's log, and then overrides it.
func (s *site) forceRecovery(m *machine) {
	chainIsAhead := s.isChainAhead(m)
	err := m.cleatd("recover", "--force-new-cluster")
	if err == nil && chainIsAhead {
		s.t.Fatal("the member is recovered although its chain has later entries")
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

// isChainAhead compares the names in the member's chains with the end of its log.
func (s *site) isChainAhead(m *machine) bool {
	var logTerm, logIndex uint64
	refusal := fmt.Sprint(m.cleatd("recover"))
	_, end, _ := strings.Cut(refusal, "its log ends at ")
	if _, err := fmt.Sscanf(end, "term %d, index %d", &logTerm, &logIndex); err != nil {
		s.t.Fatalf("cleatd recover shows no end of the log: %s", refusal)
	}
	chains := "cleat-" + identityOf(m.dataDir()).Cluster + "-chain*"
	paths, err := filepath.Glob(filepath.Join(s.path("mount/backups"), chains, "*"))
	s.must(err)
	for _, path := range paths {
		var index, term uint64
		name := filepath.Base(path)
		_, err := fmt.Sscanf(name, "%d-%d-", &index, &term)
		// A base counts by its marker.
		isComplete := !strings.Contains(name, ".base.") && !strings.HasSuffix(name, ".part")
		if err == nil && isComplete && (index > logIndex || uint64(uint32(term)) > logTerm) {
			return true
		}
	}
	return false
}
