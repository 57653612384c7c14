// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/codec"
)

// How members notice that one of them has applied another history.
//
// Raft excludes that, so this is an assertion against bugs and lying disks. The
// machine keeps a digest of all applied commands (Config.DigestAt), and a member
// serves a linearizable read only with a digest that others have confirmed:
//
//   - A leader compares its digest with the voters once in each leadership.
//   - A follower gets the leader's digest with each read index.
//   - Every member compares with the voters from time to time, if it has applied
//     something.
//
// Of two members that differ, either may be right. So a member stops only if a
// majority of the voters differs from it. If no majority agrees with it either, its
// digest is disputed: it serves no linearizable reads until more voters respond, and
// sends no checkpoint, whose receiver would count as a second witness.
//
// The price: a new leader's reads wait until a majority has applied its first entry.
//
// A digest of zero means that the machine keeps none yet. That is so while a member
// of an older version is in the cluster, so none is ever asked for its digest.

// comparisonInterval is the time between two comparisons, in election timeouts.
const comparisonInterval = 10

// digestChecks is what a member knows about its own digest.
type digestChecks struct {
	batches   *readBatches  // of callers that wait for a comparison at wanted
	wanted    atomic.Uint64 // the highest index that a caller needed confirmed
	confirmed atomic.Uint64 // the index up to which others have confirmed the digest
	disputed  atomic.Uint64 // the highest index at which another member has differed
	logged    atomic.Int64  // when a dispute was last logged, in Unix nanoseconds
}

// covers reports whether the digest is confirmed up to an index, and not disputed.
func (c *digestChecks) covers(index uint64) bool {
	return c.confirmed.Load() >= max(index, c.disputed.Load())
}

// indexedDigest is a member's digest after the entry at index.
type indexedDigest struct {
	index  uint64
	digest uint32
}

// digestAt returns this member's digest after an applied entry. The result has index 0
// if that is no longer known.
func (n *Node) digestAt(index uint64) indexedDigest {
	digest, ok := n.config.DigestAt(index)
	if !ok {
		return indexedDigest{}
	}
	return indexedDigest{index, digest}
}

func appendDigest(to []byte, d indexedDigest) []byte {
	return codec.AppendUvarints(to, d.index, uint64(d.digest))
}

func decodeDigest(d *codec.Decoder) indexedDigest {
	return indexedDigest{d.Uvarint(), uint32(d.Uvarint())}
}

// confirmDigest returns once this member's digest is confirmed up to an applied entry.
func (n *Node) confirmDigest(ctx context.Context, index uint64) error {
	if n.digests.covers(index) || n.config.Network == nil {
		return nil
	}
	raise(&n.digests.wanted, index)
	_, err := n.awaitBatch(ctx, n.digests.batches.join())
	return err
}

// checkLeaderDigest compares this member's digest with the one that came with a read
// index, which is applied.
func (n *Node) checkLeaderDigest(ctx context.Context, leaders indexedDigest) error {
	if !n.digests.covers(leaders.index) && n.digestAt(leaders.index) == leaders {
		raise(&n.digests.confirmed, leaders.index)
	}
	return n.confirmDigest(ctx, leaders.index)
}

func (n *Node) compareWanted() (readPoint, error) {
	return readPoint{}, n.compareDigests(n.digests.wanted.Load())
}

// compareDigests returns nil if a majority of the voters has this member's digest at
// the applied entry atLeast, or at a later one. It stops the member if a majority has
// another. The error is ErrNoLeader if the comparison should be repeated.
func (n *Node) compareDigests(atLeast uint64) error {
	if atLeast = max(atLeast, n.digests.disputed.Load()); n.digests.covers(atLeast) {
		return nil
	}
	applied := n.progress.applied.Load()
	newest := n.digestAt(applied)
	if newest == (indexedDigest{index: applied}) {
		raise(&n.digests.confirmed, applied)
		return nil
	}
	ctx, cancel := context.WithTimeout(n.callCtx, n.config.ElectionTimeout)
	defer cancel()
	voters, same, others := n.askDigests(ctx, atLeast, newest)
	differing, differsAt := 0, uint64(0)
	for waiting := voters - same; waiting > 0 && max(same, differing) <= voters/2; waiting-- {
		theirs := <-others
		switch own := n.digestAt(theirs.index); {
		case theirs.index < atLeast || own.index < atLeast:
		case own == theirs:
			same++
		default:
			differing++
			differsAt = max(differsAt, own.index)
		}
	}
	switch {
	case same > voters/2:
		raise(&n.digests.confirmed, atLeast)
		return nil
	case differing > voters/2:
		n.fail(fmt.Errorf("%w: %d of %d voters have applied other entries up to entry %d", ErrDiverged, differing, voters, applied))
		return n.stoppedError()
	case differing > 0:
		raise(&n.digests.disputed, differsAt)
		n.logDispute(differsAt, same, differing, voters)
	}
	return fmt.Errorf("%w: %d of %d voters confirm what %s has applied, and %d differ", ErrNoLeader, same, voters, n.id, differing)
}

// askDigests asks the other voters for a digest between atLeast and this member's newest.
// It returns the number of voters, how many of them are this member, and a channel with
// one result for each of the others: a zero value if it gave none.
func (n *Node) askDigests(ctx context.Context, atLeast uint64, newest indexedDigest) (voters, self int, others <-chan indexedDigest) {
	servers := n.servers()
	results := make(chan indexedDigest, len(servers))
	for _, s := range servers {
		if s.Suffrage != hraft.Voter {
			continue
		}
		if voters++; s.ID == n.id {
			self++
			continue
		}
		n.calls.Go(func() {
			reply, err := n.call(ctx, memberOf(s.ID), callDigest, appendDigest(codec.EncodeNumber(atLeast), newest))
			r := codec.Decoder{Rest: reply}
			if d := decodeDigest(&r); err == nil && !r.Bad && d.index <= newest.index {
				results <- d
				return
			}
			results <- indexedDigest{}
		})
	}
	return voters, self, results
}

func (n *Node) handleDigest(ctx context.Context, body []byte) ([]byte, error) {
	r := codec.Decoder{Rest: body}
	atLeast, callers := r.Uvarint(), decodeDigest(&r)
	if r.Bad {
		return nil, codec.ErrMessage
	}
	if err := n.awaitApplied(ctx, atLeast); err != nil {
		return nil, err
	}
	own := n.digestAt(min(callers.index, n.progress.applied.Load()))
	if own.index == callers.index && own != callers {
		raise(&n.digests.disputed, own.index)
	}
	return appendDigest(nil, own), nil
}

// logDispute logs at most once a minute.
func (n *Node) logDispute(index uint64, same, differing, voters int) {
	now, last := time.Now().UnixNano(), n.digests.logged.Load()
	if time.Duration(now-last) >= time.Minute && n.digests.logged.CompareAndSwap(last, now) {
		n.config.Logger.Error("raft: members have applied different entries, and no majority decides; linearizable reads fail here; start the missing members, or stop the wrong one and restart the other",
			"index", index, "same", same, "differing", differing, "voters", voters)
	}
}

// compareRegularly finds a divergence at a member that serves no linearizable reads.
func (n *Node) compareRegularly() {
	ticker := time.NewTicker(comparisonInterval * n.config.ElectionTimeout)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			_ = n.compareDigests(n.progress.applied.Load()) // a divergence stops the member, and the rest is retried
		case <-n.stopping:
			return
		}
	}
}

func raise(v *atomic.Uint64, to uint64) {
	for old := v.Load(); old < to && !v.CompareAndSwap(old, to); old = v.Load() {
	}
}
