// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"time"

	"filippo.io/age"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/chain"
	"github.com/cleatd/cleat/internal/state"
)

// ProbedChain is what the simulator sees of a continuous backup. It has none of the types of
// package chain, so that those remain free to change.
type ProbedChain struct {
	Name    string
	Cluster uint64
	Number  int           // among the chains of its cluster, from 1
	End     int64         // the revision of its last object, restorable or not
	Ranges  []ProbedRange // what can be restored, the oldest first

	chain   *chain.Chain
	options chain.Options
}

// ProbedRange is a part of a chain without a gap.
type ProbedRange struct {
	FirstRevision, LastRevision int64
	FirstTime, LastTime         time.Time
}

// ProbeChains lists the chains of a cluster in the directory target, or those of all clusters
// for zero. Their methods use the directory scratch, and decrypt with the identities.
func ProbeChains(ctx context.Context, target string, cluster uint64, scratch string, identities []age.Identity) ([]ProbedChain, error) {
	store := archive.Folder{Path: target}.Objects()
	ids, err := chain.List(ctx, store, cluster)
	if err != nil {
		return nil, err
	}
	var all []ProbedChain
	for _, id := range ids {
		c, err := chain.Open(ctx, store, id)
		if err != nil {
			return nil, err
		}
		probed := ProbedChain{
			Name: id.String(), Cluster: id.Cluster, Number: id.Number, End: c.End().Revision,
			chain: c, options: chain.Options{Dir: scratch, Identities: identities},
		}
		for _, r := range c.Ranges() {
			probed.Ranges = append(probed.Ranges, ProbedRange{r.First.Revision, r.Last.Revision, r.First.Time, r.Last.Time})
		}
		all = append(all, probed)
	}
	return all, nil
}

// Verify reads every object, and reports whether it has replayed the chain to its end.
func (c ProbedChain) Verify(ctx context.Context) (replayed bool, err error) {
	return c.chain.Verify(ctx, c.options)
}

// Replay calls use with the state at a revision or a time, or with the latest if both are zero.
func (c ProbedChain) Replay(ctx context.Context, revision int64, at time.Time, use func(*state.Machine) error) error {
	_, err := c.chain.Replay(ctx, chain.Moment{Revision: revision, Time: at}, c.options, use)
	return err
}
