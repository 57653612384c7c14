// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/daemon/systemd"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/backup/objects"
	"github.com/cleatd/cleat/internal/backup/s3"
)

// standardInput is the name of the source that is read from standard input.
const standardInput = "-"

// candidate is a snapshot or a chain, as its names describe it. If the user has given a snapshot
// another name, only that name is known.
type candidate struct {
	name    string
	cluster uint64 // zero if the name does not tell
	end     Moment // of a chain, the latest that any object names, even if it cannot be restored
	size    int64  // of a chain, from its last base on

	// diverged marks a snapshot after which its cluster was at a lower revision, as after a start
	// from an old disk image. It may have changes that the cluster has lost.
	diverged bool

	chain  *chain.Chain // nil for a snapshot
	ledger *ledger      // at the end of the backup; nil until it is read
}

func snapshotCandidate(b archive.Backup) *candidate {
	return &candidate{
		name:     b.Name(),
		cluster:  b.Cluster,
		end:      Moment{Revision: b.Revision, Time: b.Time},
		size:     b.Size,
		diverged: b.Diverged,
	}
}

func chainCandidate(c *chain.Chain) *candidate {
	found := &candidate{
		name:    c.ID.String(),
		cluster: c.Cluster,
		end:     c.End(),
		chain:   c,
	}
	base, piecesSize := c.Newest().LastBase()
	if base != nil {
		found.size = base.Size + piecesSize
	}
	return found
}

func (c *candidate) isChain() bool { return c.chain != nil }

func (c *candidate) hasKnownCluster() bool { return c.cluster != 0 }

// start returns the first moment that the names of a backup show. A snapshot usually has earlier
// revisions than its name, but how many is not known without reading it.
func (c *candidate) start() Moment {
	if c.isChain() {
		if oldest := c.chain.Oldest(); oldest != nil {
			return oldest.Moment
		}
	}
	return c.end
}

// covers reports whether c is a chain with a moment inside one of its ranges, and not in a gap.
func (c *candidate) covers(at Moment) bool {
	if !c.isChain() {
		return false
	}
	for _, r := range c.chain.Ranges() {
		beginsInTime := at.Revision >= r.First.Revision || !at.Time.Before(r.First.Time)
		if beginsInTime && !isBefore(r.Last, at) {
			return true
		}
	}
	return false
}

// endsAfter orders backups by revision, and then by time. The revision comes first because it does
// not depend on a clock: a backup that a wrong clock has dated in the future would otherwise hide
// all that were saved after it.
func (c *candidate) endsAfter(other *candidate) bool {
	if c.end.Revision != other.end.Revision {
		return c.end.Revision > other.end.Revision
	}
	return c.end.Time.After(other.end.Time)
}

// insert adds c to ordered backups, after those with the same end.
func insert(ordered []*candidate, c *candidate) []*candidate {
	i := len(ordered)
	for i > 0 && ordered[i-1].endsAfter(c) {
		i--
	}
	return slices.Insert(ordered, i, c)
}

// highestRevision returns the last of ordered backups. Another one may have a later time.
func highestRevision(ordered []*candidate) *candidate { return ordered[len(ordered)-1] }

// latestDated returns the backup with the latest time.
func latestDated(all []*candidate) *candidate {
	return slices.MaxFunc(all, func(a, b *candidate) int { return a.end.Time.Compare(b.end.Time) })
}

// filter returns a new list of the backups for which keep is true.
func filter(all []*candidate, keep func(*candidate) bool) (kept []*candidate) {
	for _, c := range all {
		if keep(c) {
			kept = append(kept, c)
		}
	}
	return kept
}

func countChains(all []*candidate) int { return len(filter(all, (*candidate).isChain)) }

func (r *sourceSearch) path(c *candidate) string { return r.dir + c.name }

// listBackups is step 1. It sets r.backups, and r.named if the source is a single backup.
func (r *sourceSearch) listBackups(ctx context.Context) error {
	name, err := r.splitSource()
	if err != nil {
		return err
	}
	if name == "" {
		return r.listDirectory(ctx)
	}
	if _, isChain := chain.ParseID(name); isChain {
		return r.findNamedChain(ctx, name)
	}
	r.findNamedSnapshot(ctx, name)
	return nil
}

func (r *sourceSearch) findNamedChain(ctx context.Context, name string) error {
	if err := r.listDirectory(ctx); err != nil {
		return err
	}
	r.named = r.listed(name)
	if r.named == nil {
		return fmt.Errorf("%w: %s is missing or empty; name the folder above it", ErrWhichBackup, r.Name)
	}
	return nil
}

// findNamedSnapshot also lists the backups beside the snapshot, since they may have later
// revocations and higher revisions. It tolerates a failure of that listing: a user who may read
// only this one file must still be able to restore it.
func (r *sourceSearch) findNamedSnapshot(ctx context.Context, name string) {
	r.named = &candidate{name: name}
	parsed, hasBackupName := archive.ParseName(name)
	if hasBackupName {
		r.named = snapshotCandidate(parsed)
	}
	needsRevisions := hasBackupName && r.hasMoment()
	needsRevocations := name != standardInput && !r.KeysOnly
	if !needsRevisions && !needsRevocations {
		return
	}
	if err := r.listDirectory(ctx); err != nil {
		if hasBackupName && !r.KeysOnly {
			r.warn("cannot look for newer backups, so repeat the revocations since this one: %v", err)
		}
		return
	}
	if listed := r.listed(name); listed != nil {
		r.named = listed
	}
}

// listed returns the backup with a name, or nil.
func (r *sourceSearch) listed(name string) *candidate {
	for _, c := range r.backups {
		if c.name == name {
			return c
		}
	}
	return nil
}

// splitSource sets r.dir and r.bucket. It returns the name of the snapshot or the chain if the
// source is one, and "" if it is a directory of backups.
func (r *sourceSearch) splitSource() (name string, err error) {
	if r.Name == standardInput {
		return standardInput, nil
	}
	trimmed := strings.TrimRight(r.Name, "/")
	r.dir, name = filepath.Split(trimmed)
	var isOneBackup bool
	if s3.IsURL(r.Name) {
		isOneBackup, err = r.openBucket(name)
	} else {
		isOneBackup, err = isLocalBackup(r.Name, name)
	}
	if err != nil {
		return "", err
	}
	if isOneBackup {
		return name, nil
	}
	r.dir = trimmed + "/"
	return "", nil
}

// isLocalBackup reports whether a path, whose last element is name, is a file or a chain.
func isLocalBackup(path, name string) (bool, error) {
	var info os.FileInfo
	err := systemd.AsReader(func() (err error) {
		info, err = os.Stat(path)
		return err
	})
	if err != nil {
		return false, err
	}
	_, isChain := chain.ParseID(name)
	return isChain || !info.IsDir(), nil
}

// openBucket sets r.bucket to the prefix that has the backups. It reports whether the source's URL,
// whose last element is name, is that of a snapshot or a chain below this prefix.
func (r *sourceSearch) openBucket(name string) (isOneBackup bool, err error) {
	url, err := s3.ParseURL(r.Name)
	if err != nil {
		return false, fmt.Errorf("%w: %v", settings.ErrConfig, err)
	}
	dir, snapshotName := url.SplitFile()
	_, isChain := chain.ParseID(name)
	isWholeBucket := url.Prefix == "" // name is then the bucket's
	isOneBackup = !isWholeBucket && (isChain || snapshotName != "")
	if isOneBackup {
		dir.Prefix = strings.TrimSuffix(strings.TrimSuffix(url.Prefix, name), "/")
	}
	r.bucket, err = backups.OpenBucket(r.Config, dir, 0)
	return isOneBackup, err
}

// directory is a local directory or a bucket's prefix.
type directory interface {
	List(context.Context) ([]archive.Backup, error)
	Objects() objects.Store
}

// listDirectory adds the snapshots and the chains in r.dir to r.backups. It reads only names.
func (r *sourceSearch) listDirectory(ctx context.Context) error {
	var dir directory = archive.Folder{Path: r.dir + "."}
	if r.bucket != nil {
		dir = r.bucket
	}
	var snapshots []archive.Backup
	err := systemd.AsReader(func() (err error) {
		snapshots, err = dir.List(ctx)
		return err
	})
	if err != nil {
		return err
	}
	archive.SortAt(snapshots, time.Now())
	for _, b := range snapshots {
		r.backups = append(r.backups, snapshotCandidate(b))
	}
	return r.listChains(ctx, readerStore{dir.Objects()})
}

func (r *sourceSearch) listChains(ctx context.Context, store objects.Store) error {
	const allClusters = 0
	ids, err := chain.List(ctx, store, allClusters)
	if err != nil {
		return err
	}
	for _, id := range ids {
		c, err := chain.Open(ctx, store, id)
		if err != nil {
			return err
		}
		isEmpty := c.Tip() == nil
		if !isEmpty {
			r.backups = insert(r.backups, chainCandidate(c))
		}
	}
	return nil
}
