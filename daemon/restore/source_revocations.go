// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
)

// mergeRevocations is step 5. It returns a copy of withCA, the ledger of step 4, with the
// revocations and the certificates of the other ledgers, and how many revocations it has added.
//
// A certificate that was revoked after the moment must stay revoked, or the restore would let
// whoever stole it back in. No single ledger is sure to have all revocations: the member may have
// some that no backup has yet, and a cluster that was recovered from a lagging member lacks the
// last ones of its parent. So the result is the union of all ledgers with the same CA, whichever of
// their histories was chosen. The price is that a certificate that was revoked in a drill stays
// revoked, too.
//
// The records of issued certificates are merged so that each one that still works can be listed
// and revoked. [pki.Backup.Lacks] decides which items count. From a ledger with another CA, those
// are only the revocations of outside certificates.
func (r *sourceSearch) mergeRevocations(withCA *ledger, related []*ledger) (_ *ledger, added int) {
	merged := newLedger(withCA.name, maps.Clone(withCA.items))
	warnedOfRotation := false
	for _, other := range related {
		if !warnedOfRotation && other.ca.RotatedSince(merged.ca) {
			warnedOfRotation = true
			r.warn("%s has rotated the CA, but the restored cluster has the earlier one, and accepts its "+
				"certificates: to retire that one, rotate the CA again", other.name)
		}
		added += merged.addMissing(other)
	}
	for _, op := range merged.ca.RevokeRenewals() {
		merged.items.Set(ledgerItem(op))
		merged.ca.Scan(op.Bucket, op.Key, op.Value, time.Now())
		added++
	}
	return merged, added
}

// addMissing copies the revocations and the certificates that l lacks from another ledger. It
// returns the number of revocations among them.
func (l *ledger) addMissing(other *ledger) (revocations int) {
	// All items are selected before any is added. A certificate has items in two buckets, and once
	// l has the first, Lacks would deny that it needs the second.
	var missing []state.LedgerItem
	for item := range other.items.Items {
		if l.ca.Lacks(other.ca, item.Bucket, item.Key, item.Value) {
			missing = append(missing, item)
		}
	}
	for _, item := range missing {
		l.items.Set(item)
		l.ca.Scan(item.Bucket, item.Key, item.Value, time.Now())
		if pki.IsRevocation(item.Bucket) {
			revocations++
		}
	}
	return revocations
}

// relatedLedgers returns the member's ledgers, and the last ones of each history that shares the CA
// or an ancestor with the chosen backup. A stranger that shares the directory must not revoke this
// cluster's outside certificates.
func (r *sourceSearch) relatedLedgers(ctx context.Context, withCA *ledger, chosen *candidate) (related []*ledger) {
	var sources []*candidate
	isFromEtcd := !chosen.hasKnownCluster() && len(chosen.ledger.items) == 0
	if !isFromEtcd {
		for _, h := range r.histories() {
			sources = append(sources, r.lastBackups(ctx, h)...)
		}
	}
	ancestors := withCA.items.Ancestors()
	for _, c := range append(sources, chosen) {
		l := r.readLedger(ctx, c)
		if l.err != nil {
			r.warn("the restored cluster may lack the last changes in %s, so repeat recent revocations, and "+
				"changes of the CA and of backup-recipients: %v", l.name, l.err)
		}
		if l.ca.SameCA(withCA.ca) || areRelated(c.cluster, l.items.Ancestors(), chosen.cluster, ancestors) {
			related = append(related, l)
		}
	}
	return append(related, r.Member.ledgers...)
}

// lastBackups returns the backups at the end of each branch of a history. Earlier ones need not be
// read, because a cluster keeps a revocation while the certificate is valid. A backup may be in the
// list more than once.
func (r *sourceSearch) lastBackups(ctx context.Context, h history) []*candidate {
	chains := filter(h.backups, (*candidate).isChain)
	snapshots := filter(h.backups, func(c *candidate) bool { return !c.isChain() && !c.diverged })
	diverged := filter(h.backups, func(c *candidate) bool { return !c.isChain() && c.diverged })
	snapshots = r.withoutThoseBeforeChain(ctx, snapshots, chains)
	return slices.Concat(chains, r.lastSnapshots(ctx, snapshots), r.lastSnapshots(ctx, diverged))
}

// withoutThoseBeforeChain omits the snapshots that the history's chain makes redundant: those that
// are before its end by both revision and time. It omits none if the chain's ledger is partial, or
// if there are several chains, since a snapshot may then be of another branch.
func (r *sourceSearch) withoutThoseBeforeChain(ctx context.Context, snapshots, chains []*candidate) []*candidate {
	if len(chains) != 1 {
		return snapshots
	}
	l := r.readLedger(ctx, chains[0])
	if l.partial {
		return snapshots
	}
	end := chains[0].end
	return filter(snapshots, func(c *candidate) bool {
		isRedundant := c.end.Revision < end.Revision && c.end.Time.Before(end.Time)
		return !isRedundant
	})
}

// lastSnapshots returns those of the ordered snapshots of one branch that may have its last
// revocations. A revocation does not raise the revision, and a clock may be wrong, so neither order
// is certain: it returns both the snapshot with the highest revision and that with the latest time.
//
// If the former is unreadable, it stays in the list, so that the caller warns of it. The newest
// readable snapshot is then added, with any other readable one that an earlier step has read.
func (r *sourceSearch) lastSnapshots(ctx context.Context, ordered []*candidate) []*candidate {
	if len(ordered) == 0 {
		return nil
	}
	last := []*candidate{highestRevision(ordered), latestDated(ordered)}
	newestComplete := r.newestCompleteLedger(ctx, ordered)
	if newestComplete == highestRevision(ordered).ledger {
		return last // the newest is readable, or it is the only one
	}
	readable := filter(ordered, func(c *candidate) bool { return c.ledger != nil && !c.ledger.partial })
	return append(last, readable...)
}
