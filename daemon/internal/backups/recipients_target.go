// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cleatd/cleat/daemon/internal/chain"
	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/state"
)

// Before data format 10, a missing backup-recipients meant plaintext. Such a cluster must keep its
// backup through an upgrade, and through a restore. But a missing setting may also be a line that
// was lost, or belong to a target that was added with the upgrade. Only the target tells these
// apart, so a cluster without a value or a setting gets "none" only if its backups are in plaintext
// already. An empty or unreachable target proves nothing.

// findRecipients is [Service.recipients], but looks at the targets if there are none. It returns
// the error of a target that it cannot list.
func (s *Service) findRecipients(ctx context.Context, c *settings.Config) (Recipients, error) {
	recipients, err := s.recipients(c)
	if !errors.Is(err, errNoRecipients) || snapshotPlace(c) == "" {
		return recipients, err
	}
	lineage, err := s.lineage()
	if err != nil {
		return nil, err
	}
	ends, err := listEnds(ctx, c)
	if err != nil {
		return nil, err
	}
	if continuesPlaintext(ends, s.ClusterID, lineage) {
		s.plaintextTargets.Store(new(targets(c)))
	}
	return s.recipients(c)
}

// hasPlaintextTargets reports whether findRecipients has found plaintext in the targets of c.
func (s *Service) hasPlaintextTargets(c *settings.Config) bool {
	found := s.plaintextTargets.Load()
	return found != nil && slices.Equal(*found, targets(c))
}

func (s *Service) lineage() (state.Lineage, error) {
	view, err := s.Machine.BackgroundView()
	if err != nil {
		return nil, err
	}
	lineage, err := view.Lineage()
	return lineage, errors.Join(err, view.Close())
}

// backupEnd is a snapshot, or the last object of a chain.
type backupEnd struct {
	cluster   uint64
	revision  int64
	isChain   bool
	encrypted bool
}

// listEnds returns the backups of all clusters in a member's targets.
func listEnds(ctx context.Context, c *settings.Config) (ends []backupEnd, err error) {
	for _, target := range targets(c) {
		store, err := OpenObjects(c, target)
		if err != nil {
			return nil, err
		}
		chains, snapshots, err := listTarget(ctx, store)
		if err != nil {
			return nil, err
		}
		for _, b := range snapshots {
			ends = append(ends, backupEnd{cluster: b.Cluster, revision: b.Revision, encrypted: b.Encrypted})
		}
		for _, id := range chains {
			listed, err := chain.Open(ctx, store, id)
			if err != nil {
				return nil, err
			}
			if tip := listed.Tip(); tip != nil {
				ends = append(ends, backupEnd{id.Cluster, tip.Revision, true, tip.Encrypted})
			}
		}
	}
	return ends, nil
}

// continuesPlaintext reports whether a cluster's backups are in plaintext.
//
// Its own backups decide. A restored or recovered cluster has none yet. It needs one of an
// ancestor, and then all backups count, because the ancestor may have had another successor.
func continuesPlaintext(all []backupEnd, cluster uint64, lineage state.Lineage) bool {
	isOfAncestor := func(b backupEnd) bool {
		_, found := lineage[b.cluster]
		return found
	}
	own := slices.DeleteFunc(slices.Clone(all), func(b backupEnd) bool { return b.cluster != cluster })
	if len(own) == 0 {
		isEncrypted := func(b backupEnd) bool { return b.encrypted }
		return slices.ContainsFunc(all, isOfAncestor) && !slices.ContainsFunc(all, isEncrypted)
	}
	// A member that had lost its setting left an encrypted chain alone, but saved snapshots in plaintext.
	newest := slices.MaxFunc(own, func(a, b backupEnd) int { return cmp.Compare(a.revision, b.revision) })
	return !slices.ContainsFunc(own, func(b backupEnd) bool {
		return b.encrypted && (b.isChain || b.revision == newest.revision)
	})
}
