// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/datadir"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/durable"
	"github.com/cleatd/cleat/internal/filesystem"
	"github.com/cleatd/cleat/internal/state"
)

// A recovery takes no keys from the backups. It compares the ends of the histories with its log,
// and takes the union of the revocations, as a restore does. This file reads for it.
//
// A recovery must not depend on a target, and has no identity. So all reads go through an
// objects.Store, which returns when its context is done even if the medium hangs. They are made as
// the member's user, who has written the backups.

// responseTimeout limits the first request, so that a dead target costs less time than a large one.
const responseTimeout = 10 * time.Second

// BackupEnd is a backup that may have the last changes of its cluster: a chain, or a last snapshot.
type BackupEnd struct {
	Path    string // that a restore accepts
	Target  string // the directory or bucket that has it
	Cluster uint64
	Moment
	Encrypted bool
	Diverged  bool          // see [archive.Backup]
	Tip       *chain.Object // the last object of a chain; nil for a snapshot

	// Index is the last log entry that the backup has. That of a snapshot is zero until it is read.
	Index uint64

	store  objects.Store
	backup *candidate
}

// listBackupEnds returns the ends of all histories in a target, by their names. It lists the chains of the
// cluster first before the others, and after an error returns what it has found so far.
func listBackupEnds(ctx context.Context, c *settings.Config, target string, first uint64) ([]*BackupEnd, error) {
	store, err := backups.OpenObjects(c, target)
	if err != nil {
		return nil, err
	}
	responds, cancel := context.WithTimeout(ctx, responseTimeout)
	defer cancel()
	listed, err := store.List(responds, "", "")
	if err != nil {
		return nil, err
	}
	var ends []*BackupEnd
	add := func(c *candidate, e BackupEnd) {
		e.Target, e.Path = target, strings.TrimRight(target, "/")+"/"+c.name
		e.Cluster, e.Moment, e.store, e.backup = c.cluster, c.end, store, c
		ends = append(ends, &e)
	}
	for _, b := range lastSnapshotsIn(listed) {
		add(snapshotCandidate(b), BackupEnd{Encrypted: b.Encrypted, Diverged: b.Diverged})
	}
	for _, id := range chainsIn(listed, first) {
		c, err := chain.Open(ctx, store, id)
		if err != nil {
			return ends, err
		}
		if tip := c.Tip(); tip != nil {
			add(chainCandidate(c), BackupEnd{Encrypted: tip.Encrypted, Tip: tip, Index: tip.To.Index})
		}
	}
	return ends, nil
}

// lastSnapshotsIn returns of each branch of each history the snapshot with the highest revision, and
// that with the latest time. A revocation does not raise the revision, and a clock may be wrong, so
// neither order is certain.
func lastSnapshotsIn(listed []objects.Info) (last []archive.Backup) {
	names := map[string]bool{}
	for _, each := range listed {
		names[each.Name] = true
	}
	var all []archive.Backup
	for _, each := range listed {
		if b, isSnapshot := archive.ParseName(each.Name); isSnapshot {
			b.Size, b.Diverged = each.Size, names[each.Name+archive.DivergedSuffix]
			all = append(all, b)
		}
	}
	archive.Sort(all)
	type branch struct {
		cluster  uint64
		diverged bool
	}
	highest, latest := map[branch]archive.Backup{}, map[branch]archive.Backup{}
	for _, b := range all {
		of := branch{b.Cluster, b.Diverged}
		highest[of] = b
		if !b.Time.Before(latest[of].Time) {
			latest[of] = b
		}
	}
	return slices.DeleteFunc(all, func(b archive.Backup) bool {
		of := branch{b.Cluster, b.Diverged}
		return b != highest[of] && b != latest[of]
	})
}

// chainsIn returns the chains in a listing, those of the cluster first before the others.
func chainsIn(listed []objects.Info, first uint64) []chain.ID {
	var own, others []chain.ID
	for _, each := range listed {
		id, isChain := chain.ParseID(strings.TrimSuffix(each.Name, "/"))
		switch {
		case isChain && id.Cluster == first:
			own = append(own, id)
		case isChain:
			others = append(others, id)
		}
	}
	return append(own, others...)
}

// Read reads the ledger for [missingRevocations], and the Index of a snapshot, which it copies to an
// unlinked file in dir. It reads only once. The error wraps [agefile.ErrIdentity] if the backup is
// encrypted. After an error, the revocations that were readable still count.
func (e *BackupEnd) Read(ctx context.Context, dir string) error {
	c := e.backup
	switch {
	case c.ledger != nil:
	case c.isChain():
		read, err := c.chain.ReadLedger(ctx, chain.Options{})
		c.ledger = newLedger(e.Path, read.Items)
		c.ledger.err = err
	default:
		l, err := e.readSnapshot(ctx, dir)
		if err != nil {
			l = unreadableLedger(e.Path, err)
		}
		c.ledger = l
	}
	return c.ledger.err
}

// DescendsFrom reports whether a cluster is an ancestor in the ledger that [BackupEnd.Read] has read.
func (e *BackupEnd) DescendsFrom(cluster uint64) bool {
	_, descends := e.backup.ledger.items.Ancestors()[cluster]
	return descends
}

func (e *BackupEnd) readSnapshot(ctx context.Context, dir string) (*ledger, error) {
	if e.Encrypted {
		return nil, agefile.ErrIdentity
	}
	// The member may be running, and its recovery needs space, too.
	if free, _, err := filesystem.Space(dir); err == nil && e.backup.size > free/2 {
		return nil, fmt.Errorf("%w in %s", backup.ErrNoSpace, dir)
	}
	f, err := durable.CreateUnlinked(dir)
	if err != nil {
		return nil, err
	}
	if err := e.store.Get(ctx, e.backup.name, f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	const skipHashCheck = false
	opened, err := file.FromFile(f, e.Path, skipHashCheck, new(atomic.Int64)) // it closes f after an error
	if err != nil {
		return nil, err
	}
	defer snapshot{opened.Reader, f}.Close()
	err = opened.Walk(file.Meta, func(key, value []byte) error {
		if string(key) == file.ConsistentIndex && len(value) == 8 {
			e.Index = binary.BigEndian.Uint64(value)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return snapshotLedger(e.Path, opened.Reader)
}

// missingRevocations returns the items that a member's ledger lacks of the union of revocations. They
// come from the ends that were read, and from the data in kept/. As in a restore, the records of
// issued certificates come with them; see [pki.Backup.Lacks].
func missingRevocations(own state.LedgerCopy, dir *datadir.Dir, ends []*BackupEnd) []state.LedgerItem {
	merged := newLedger(dir.Path(), maps.Clone(own))
	for _, e := range ends {
		// A stranger that shares the target must not revoke this cluster's outside certificates.
		if l := e.backup.ledger; l != nil && l.ca.SameCA(merged.ca) {
			merged.addMissing(l)
		}
	}
	var kept StoredMember
	for _, name := range dir.KeptNames() {
		kept.readSavedRevocations(dir.KeptPath(name))
	}
	for _, l := range kept.ledgers {
		merged.addMissing(l)
	}
	for _, op := range merged.ca.RevokeRenewals() {
		merged.items.Set(ledgerItem(op))
	}
	maps.DeleteFunc(merged.items, func(key string, item []byte) bool { return slices.Equal(own[key], item) })
	return slices.Collect(merged.items.Items)
}
