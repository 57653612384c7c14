// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/repair"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// StoredMember tells for which cluster a backup is wanted: that of the data directory that a restore
// replaces, or the one that cleatctl undo is connected to. The zero Member is none.
type StoredMember struct {
	Cluster   uint64
	Ancestors state.Lineage // if nil, they are read from the cluster's newest backup
	Running   bool          // the caller is connected to it

	// These are only known of a replaced directory.
	Voters   int // of its cluster
	revision int64
	changed  time.Time // of its last revision; may be zero
	warning  string    // why the directory could not be read completely, or ""

	// ledgers begins with that of the member's store, if it has a store or a log. The others are
	// partial, so they contribute revocations but never the CA.
	ledgers []*ledger
}

// readStoredMember reads a locked directory, whatever state it is in, and changes nothing outside of
// its scratch directory. It fails only if it is interrupted: a corrupt directory is a usual reason
// for a restore, and must not prevent it.
func readStoredMember(ctx context.Context, dir *datadir.Dir) (m StoredMember, err error) {
	path := dir.Path()
	m.Cluster = datadir.ClusterOf(path)
	if exists(filepath.Join(path, "state")) || exists(filepath.Join(path, "raft")) {
		ctx, stop := interruptible(ctx)
		defer stop()
		err = m.readStore(ctx, path)
		if err != nil {
			return m, err
		}
	}
	m.readSavedRevocations(path)
	for _, name := range dir.KeptNames() { // an earlier restore may have lacked the CA
		m.readSavedRevocations(dir.KeptPath(name))
	}
	return m, nil
}

// readStore reads the store with the raft log applied. It returns only the error of ctx.
func (m *StoredMember) readStore(ctx context.Context, path string) error {
	summary, err := repair.InspectData(ctx, path, datadir.ScratchPath(path))
	if ctx.Err() != nil {
		return ctx.Err()
	}
	m.Voters = summary.Voters
	m.revision = summary.Revision
	m.changed = summary.Changed
	own := newLedger(path, summary.Ledger)
	m.ledgers = append(m.ledgers, own)
	if err != nil {
		own.partial = true
		m.warning = fmt.Sprintf("cannot read all of %s, so repeat the revocations that no backup has: %v", path, err)
		return nil
	}
	m.Ancestors = summary.Ledger.Ancestors()
	// An empty cluster, as after an init by mistake, says nothing about which
	// history the user wants.
	neverHadKeys := summary.Revision <= 1 && len(m.Ancestors) == 0
	if neverHadKeys {
		m.Cluster = 0
	}
	return nil
}

// readSavedRevocations adds the copy of the revocations that a member keeps beside its store, and
// which therefore survives a corrupt store.
func (m *StoredMember) readSavedRevocations(dir string) {
	items := state.LedgerCopy{}
	for _, op := range pki.ReadSaved(filepath.Join(dir, "pki"), time.Now()) {
		items.Set(ledgerItem(op))
	}
	l := newLedger(dir, items)
	l.partial = true
	m.ledgers = append(m.ledgers, l)
}

// hasInLineage reports whether a cluster is the member's, or one of its ancestors.
func (m *StoredMember) hasInLineage(cluster uint64) bool {
	_, isAncestor := m.Ancestors[cluster]
	return isAncestor || cluster == m.Cluster
}

// inheritedFrom returns the revision up to which the member's cluster has the changes of a cluster
// in its lineage. Of its own, it has all.
func (m *StoredMember) inheritedFrom(cluster uint64) int64 {
	if cluster == m.Cluster {
		return maxRevision
	}
	return m.Ancestors[cluster]
}

// warnIfMemberIsAhead warns of what the replaced directory has and the result lacks. A user who
// asks for a moment gives up later changes on purpose, and is not warned of them.
func (r *sourceSearch) warnIfMemberIsAhead(chosen *candidate, result *Source) {
	const advice = "run cleatd salvage on its data, which moves to kept/"
	m := r.Member
	if m.warning != "" {
		r.warn("%s", m.warning)
	}
	backupRevision := revisionOfCluster(m.Cluster, chosen, result)
	if r.hasMoment() || m.Cluster == 0 {
		return
	}
	if r.memberHasLaterChangesAndNoBackup(chosen) {
		r.warn("the replaced member has later changes, up to revision %d, but its cluster %016x has no backup "+
			"there: to save them, %s", m.revision, m.Cluster, advice)
	}
	if backupRevision > 0 && m.revision > backupRevision {
		r.warn("the replaced member has revision %d of cluster %016x, but the backup only %d: "+
			"to save the later changes, %s", m.revision, m.Cluster, backupRevision, advice)
	}
}

// memberHasLaterChangesAndNoBackup compares times, because the revisions of different clusters say
// nothing about each other.
func (r *sourceSearch) memberHasLaterChangesAndNoBackup(chosen *candidate) bool {
	if !chosen.hasKnownCluster() || chosen.cluster == r.Member.Cluster {
		return false
	}
	hasBackup := slices.ContainsFunc(r.backups, func(c *candidate) bool { return c.cluster == r.Member.Cluster })
	return !hasBackup && r.Member.changed.After(chosen.end.Time)
}

// revisionOfCluster returns up to which revision the chosen backup has the changes of a cluster, or
// zero if it is another cluster's. If the backup's name does not tell, the lineage in the snapshot
// does, which also lists the cluster that saved it.
func revisionOfCluster(cluster uint64, chosen *candidate, result *Source) int64 {
	if !chosen.hasKnownCluster() {
		lineage, _ := backup.ReadLineage(result.Reader, maxRevision) // backup.Check reports a corrupt file
		return lineage[cluster]
	}
	if chosen.cluster == cluster {
		return chosen.end.Revision
	}
	return 0
}

// ledgerItem converts an operation that sets an item.
func ledgerItem(op pki.Op) state.LedgerItem {
	return state.LedgerItem{
		Bucket:  op.Bucket,
		Key:     op.Key,
		Value:   op.Value,
		Expires: op.Expires,
	}
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}
