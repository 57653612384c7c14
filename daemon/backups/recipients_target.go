// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// Before data format 10, a missing backup-recipients meant plaintext. Such a cluster must keep its
// backup through an upgrade, and through a restore. But a missing setting may also be a line that
// was lost, or belong to a target that was added later. Only the target tells these apart. So while
// no member has the setting and the cluster has no keys, a member continues in plaintext in each
// target that has the cluster's backups in plaintext. That is never stored as the cluster's value,
// because it says nothing about other targets.

// findRecipients is [Service.recipients], but looks at the target if that may decide. It returns
// the error of a target that it cannot list.
func (s *Service) findRecipients(ctx context.Context, c *settings.Config, target string) (Recipients, error) {
	recipients, err := s.recipients(c, target)
	if !errors.Is(err, errNoRecipients) {
		return recipients, err
	}
	ancestors, err := s.ancestors()
	if err != nil {
		return nil, err
	}
	ends, err := listEnds(ctx, c, target)
	if err != nil {
		return nil, err
	}
	if continuesPlaintext(ends, s.ClusterID, ancestors) {
		s.plaintextTargets.Store(targetID(c, target), true)
	}
	return s.recipients(c, target)
}

// targetID includes the server, which a bucket's URL does not name.
func targetID(c *settings.Config, target string) string { return target + " " + c.BackupS3Endpoint }

// ancestors returns the lineage, except at a second site, which makes a decision of its own.
func (s *Service) ancestors() (state.Lineage, error) {
	if s.Machine.Source() != 0 {
		return nil, nil
	}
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

// listEnds returns the backups of all clusters in a target.
func listEnds(ctx context.Context, c *settings.Config, target string) (ends []backupEnd, err error) {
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
