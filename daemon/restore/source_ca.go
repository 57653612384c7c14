// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cleatd/cleat/internal/backup/agefile"
)

// chooseCA is step 4. It returns the ledger that has the CA of the restored cluster.
//
// The CA must not go back with the keys. An administrator rotates it to invalidate a whole
// generation of certificates, perhaps because its key has leaked. The CA of an earlier moment would
// accept them again, and would reject the certificates that clients have got since.
//
// The CA must not come from just any later history either. If a drill rotates its copy of the CA,
// production's clients never learn of it, and a cluster with that CA could reject them all. Only
// the user knows which cluster was a drill, and says so by the data directory and by a name.
//
// So there are three sources: the chosen history, those through which the replaced member descends
// from it, and that member. Each overrides the one before it if preferNewer agrees. The returned
// ledger is partial or unreadable only if no complete one qualifies.
func (r *sourceSearch) chooseCA(ctx context.Context, chosen *candidate) (*ledger, error) {
	clusterKeyIsUnknown := r.Opens == nil
	if r.isNamedAndAsSaved(chosen) && clusterKeyIsUnknown {
		// The result is a copy of the named file, and whoever restores it later expects the
		// cluster key of that file's time to fit.
		return chosen.ledger, nil
	}
	l, err := r.caOfChosenHistory(ctx, chosen)
	if err != nil {
		return nil, err
	}
	line, memberDescends := r.lineToMember(ctx, chosen)
	for _, h := range line {
		l = r.preferNewer(l, r.newestCompleteLedger(ctx, h.backups))
	}
	// A renamed file does not show its cluster, so the member counts if it continues the file's CA.
	if memberDescends || !chosen.hasKnownCluster() {
		l = r.preferRotationOfMember(l)
	}
	return l, nil
}

func (r *sourceSearch) isNamedAndAsSaved(chosen *candidate) bool {
	return r.named != nil && r.wantsAsSaved(chosen)
}

// caOfChosenHistory returns the newest complete ledger of the chosen backup and of the later ones
// in its history.
//
// A corrupt backup is skipped, since nobody can get more out of it. A newest backup that only needs
// another identity is an error: the user may have that identity and have forgotten to give it, and
// would get an outdated CA for no reason. Naming a backup accepts that risk.
func (r *sourceSearch) caOfChosenHistory(ctx context.Context, chosen *candidate) (*ledger, error) {
	fromChosenOn := r.chosenHistory[slices.Index(r.chosenHistory, chosen):]
	if r.isNamedAndAsSaved(chosen) {
		return r.preferNewer(chosen.ledger, r.newestCompleteLedger(ctx, fromChosenOn)), nil
	}
	last := highestRevision(fromChosenOn)
	if r.named == nil && last != chosen {
		l := r.readLedger(ctx, last)
		if l.isUnreadable() && errors.Is(l.err, agefile.ErrIdentity) {
			return nil, fmt.Errorf("%w; if that key is lost, accept an older CA by restoring %q", l.err, r.path(chosen))
		}
	}
	return r.newestCompleteLedger(ctx, fromChosenOn), nil
}

// preferRotationOfMember returns the member's ledger instead of l if the member has rotated the CA
// since. That rotation may be in no backup, as when a restored cluster is restored again before it
// has saved one. Without a rotation, l stays, and step 5 adds the member's revocations to it.
func (r *sourceSearch) preferRotationOfMember(l *ledger) *ledger {
	if len(r.Member.ledgers) == 0 {
		return l
	}
	own := r.Member.ledgers[0]
	if !own.ca.RotatedSince(l.ca) {
		return l
	}
	return r.preferNewer(l, own)
}

// preferNewer returns the newer of two ledgers, unless its CA is unfit to replace the older one's.
func (r *sourceSearch) preferNewer(older, newer *ledger) *ledger {
	switch {
	case newer.partial: // it may lack a rotation
		return older
	case !newer.ca.SameCA(older.ca): // as after a restore without the cluster key
		return older
	case older.ca.RotatedSince(newer.ca): // it would undo a rotation
		return older
	case r.opensOnly(older, newer): // whoever restores an older backup may have lost the later key
		return older
	}
	return newer
}

// opensOnly reports whether the cluster keys at hand open the CA of older, but not that of newer.
// With newer, the restored cluster would then have to create a new CA.
func (r *sourceSearch) opensOnly(older, newer *ledger) bool {
	return r.Opens != nil && r.Opens(older.ca) && !r.Opens(newer.ca)
}

// checkSecretsEarly takes step 4 ahead of time, so that a wrong cluster key or a missing identity
// is reported before a replay or a truncation, which may take an hour. It also reads the ledger of
// a chosen snapshot, which result has open. A replay checks the identity for its own objects.
func (r *sourceSearch) checkSecretsEarly(ctx context.Context, chosen *candidate, result *Source) (err error) {
	if !chosen.isChain() {
		chosen.ledger, err = snapshotLedger(result.Name, result.Reader)
		if err != nil {
			return err
		}
	} else if !r.isWorthCheckingBeforeReplay(chosen) {
		return nil
	}
	l, err := r.chooseCA(ctx, chosen)
	if err != nil {
		return err
	}
	// A partial ledger may lack a rotation of the cluster key, and so refuse the right one. The
	// caller of Open checks the key again, against the result.
	if r.ClusterKey == nil || l.partial {
		return nil
	}
	if err := l.ca.CheckClusterKey(r.ClusterKey); err != nil {
		return fmt.Errorf("%s: %w", l.name, err)
	}
	return nil
}

// isWorthCheckingBeforeReplay reports whether the early check justifies reading a chain's ledger.
func (r *sourceSearch) isWorthCheckingBeforeReplay(c *candidate) bool {
	if r.wantsEndOf(c) {
		return r.ClusterKey != nil // the replay yields that ledger anyway
	}
	return c.covers(r.At) // otherwise the replay fails at once
}
