// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatd/cleat/daemon/restore"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/raft"
)

const ruleNewerBackup = "a recovery is refused exactly if a backup has changes that the member's log lacks"

// forceRecovery runs cleatctl recover. If a backup is ahead, the operator overrides the refusal,
// because the disaster is about a recovery and not a restore.
func (m *machine) forceRecovery() error {
	c, cluster, line := m.cluster, m.clusterID(), []string{"recover", "--force-new-cluster"}
	before, chainBefore := m.runningLogEnd(), m.lastChainEntry(cluster)
	wasReachable := c.chains != nil && !c.chains.flaky && c.chains.outages == 0
	output, err := m.cleatctl(context.Background(), line...)
	if end := logEndIn(output); err == nil && wasReachable && end.Index > 0 && chainBefore.Index > end.Index {
		c.failf(ruleNewerBackup, "%s is recovered at %+v, and its chain ends at %+v", m, end, chainBefore)
	}
	if !says(err, restore.IgnoreBackupFlag) {
		return err
	}
	if !m.mayBeBehindBackup(cluster, before) {
		c.failf(ruleNewerBackup, "the log of %s ends at %+v: %v", m, before, err)
	}
	_, err = m.cleatctl(context.Background(), append(line, "--"+restore.IgnoreBackupFlag)...)
	return err
}

// runningLogEnd returns zero if the end of the log is not known.
func (m *machine) runningLogEnd() (end raft.LogEnd) {
	if r := m.running(); r != nil {
		end, _ = r.node.LogEnd()
	}
	return end
}

// lastChainEntry returns the highest term and the highest index that the names in the machine's
// chains show.
func (m *machine) lastChainEntry(cluster uint64) (last raft.LogEnd) {
	for _, path := range m.chainObjects(fmt.Sprintf("cleat-%016x", cluster)) {
		var e raft.LogEnd
		name := filepath.Base(path)
		if _, err := fmt.Sscanf(name, "%d-%d-", &e.Index, &e.Term); err != nil {
			continue
		}
		if !strings.Contains(name, ".base.") && !strings.HasSuffix(name, ".part") { // a base counts by its marker
			last = raft.LogEnd{Term: max(last.Term, uint64(uint32(e.Term))), Index: max(last.Index, e.Index)}
		}
	}
	return last
}

// mayBeBehindBackup is false only if a log with that end certainly has all that the backups have.
func (m *machine) mayBeBehindBackup(cluster uint64, end raft.LogEnd) bool {
	c := m.cluster
	if last := m.lastChainEntry(cluster); end.Index == 0 || last.Index > end.Index || last.Term > end.Term {
		return true
	}
	h := c.witness.history(cluster)
	isFork := func(other *history) bool { return other != h && other.id == cluster }
	if slices.ContainsFunc(c.witness.histories, isFork) {
		return true
	}
	if m.highestRevisionOfOthers(cluster) > h.revisionAt(end) { // another cluster may have replaced this one
		return true
	}
	// A snapshot at the log's revision may have later entries that make no revision.
	snapshots, _ := archive.Folder{Path: m.backupDir(), Cluster: cluster}.List(context.Background()) // it may be missing
	return slices.ContainsFunc(snapshots, func(b archive.Backup) bool { return b.Revision >= h.revisionAt(end) })
}

var revisionInName = regexp.MustCompile(`-r(\d+)-`)

// highestRevisionOfOthers returns the highest revision that the names of other clusters' backups show
// in the machine's targets.
func (m *machine) highestRevisionOfOthers(cluster uint64) (highest int64) {
	snapshots, _ := archive.Folder{Path: m.backupDir()}.List(context.Background()) // it may be missing
	for _, b := range snapshots {
		if b.Cluster != cluster {
			highest = max(highest, b.Revision)
		}
	}
	for _, path := range m.chainObjects("cleat-*") {
		match := revisionInName.FindStringSubmatch(filepath.Base(path))
		if match != nil && !strings.Contains(path, fmt.Sprintf("cleat-%016x", cluster)) {
			revision, _ := strconv.ParseInt(match[1], 10, 64) // cleatd has written the name
			highest = max(highest, revision)
		}
	}
	return highest
}

// chainObjects returns the paths of the objects of the clusters that match a pattern, also while their
// server is away.
func (m *machine) chainObjects(clusters string) []string {
	if m.cluster.chains == nil || m.atSite || m.fleet.unarchived {
		return nil
	}
	pattern := filepath.Join(chainServer+"*", m.chainTarget(), clusters+"-chain*", "*")
	paths, _ := filepath.Glob(pattern) // the pattern is valid
	return paths
}
