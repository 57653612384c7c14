// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cleatd/cleat/raft/internal/storage"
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
	*core

	batches   *readBatches  // of callers that wait for a comparison at wanted
	wanted    atomic.Uint64 // the highest index that a caller needed confirmed
	confirmed atomic.Uint64 // the index up to which others have confirmed the digest
	disputed  atomic.Uint64 // the highest index at which another member has differed
	logged    atomic.Int64  // when a dispute was last logged, in Unix nanoseconds
}

// covers reports whether the digest is confirmed up to an index, and not disputed.
func (d *digestChecks) covers(index uint64) bool {
	return d.confirmed.Load() >= max(index, d.disputed.Load())
}

// indexedDigest is a member's digest after the entry at index.
type indexedDigest struct {
	index  uint64
	digest uint32
}

// digestAt returns this member's digest after an applied entry. The result has index 0
// if that is no longer known.
func (d *digestChecks) digestAt(index uint64) indexedDigest {
	digest, ok := d.config.DigestAt(index)
	if !ok {
		return indexedDigest{}
	}
	return indexedDigest{index, digest}
}

func appendDigest(to []byte, d indexedDigest) []byte {
	return storage.AppendUvarints(to, d.index, uint64(d.digest))
}

func decodeDigest(d *storage.Decoder) indexedDigest {
	return indexedDigest{d.Uvarint(), uint32(d.Uvarint())}
}

// confirmDigest returns once this member's digest is confirmed up to an applied entry.
func (d *digestChecks) confirmDigest(ctx context.Context, index uint64) error {
	if d.covers(index) || d.config.Network == nil {
		return nil
	}
	raise(&d.wanted, index)
	_, err := d.awaitBatch(ctx, d.batches.join())
	return err
}

// checkLeaderDigest compares this member's digest with the one that came with a read
// index, which is applied.
func (d *digestChecks) checkLeaderDigest(ctx context.Context, leaders indexedDigest) error {
	if !d.covers(leaders.index) && d.digestAt(leaders.index) == leaders {
		raise(&d.confirmed, leaders.index)
	}
	return d.confirmDigest(ctx, leaders.index)
}

func (d *digestChecks) compareWanted() (readPoint, error) {
	return readPoint{}, d.compareDigests(d.wanted.Load())
}

// compareDigests returns nil if a majority of the voters has this member's digest at
// the applied entry atLeast, or at a later one. It stops the member if a majority has
// another. The error is ErrNoLeader if the comparison should be repeated.
func (d *digestChecks) compareDigests(atLeast uint64) error {
	atLeast = max(atLeast, d.disputed.Load())
	if d.covers(atLeast) {
		return nil
	}
	applied := d.progress.applied.Load()
	newest := d.digestAt(applied)
	if newest == (indexedDigest{index: applied}) {
		raise(&d.confirmed, applied)
		return nil
	}
	ctx, cancel := context.WithTimeout(d.callCtx, d.config.ElectionTimeout)
	defer cancel()
	voters, same, others := d.askDigests(ctx, atLeast, newest)
	differing, differsAt := 0, uint64(0)
	for waiting := voters - same; waiting > 0 && max(same, differing) <= voters/2; waiting-- {
		theirs := <-others
		switch own := d.digestAt(theirs.index); {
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
		raise(&d.confirmed, atLeast)
		return nil
	case differing > voters/2:
		d.fail(fmt.Errorf("%w: %d of %d voters have applied other entries up to entry %d",
			ErrDiverged, differing, voters, applied))
		return d.stoppedError()
	case differing > 0:
		raise(&d.disputed, differsAt)
		d.logDispute(differsAt, same, differing, voters)
	}
	return fmt.Errorf("%w: %d of %d voters confirm what %s has applied, and %d differ",
		ErrNoLeader, same, voters, d.id, differing)
}

// askDigests asks the other voters for a digest between atLeast and this member's newest.
// It returns the number of voters, how many of them are this member, and a channel with
// one result for each of the others: a zero value if it gave none.
func (d *digestChecks) askDigests(
	ctx context.Context, atLeast uint64, newest indexedDigest,
) (voters, self int, others <-chan indexedDigest) {
	servers := d.voters()
	results := make(chan indexedDigest, len(servers))
	for _, s := range servers {
		if s.ID == d.id {
			self++
			continue
		}
		d.calls.Go(func() {
			request := appendDigest(storage.EncodeNumber(atLeast), newest)
			response, err := d.call(ctx, memberOf(s.ID), callDigest, request)
			r := storage.Decoder{Rest: response}
			if theirs := decodeDigest(&r); err == nil && !r.Bad && theirs.index <= newest.index {
				results <- theirs
				return
			}
			results <- indexedDigest{}
		})
	}
	return len(servers), self, results
}

func (d *digestChecks) handleDigest(ctx context.Context, body []byte) ([]byte, error) {
	r := storage.Decoder{Rest: body}
	atLeast, callers := r.Uvarint(), decodeDigest(&r)
	if r.Bad {
		return nil, storage.ErrMessage
	}
	if err := d.awaitApplied(ctx, atLeast); err != nil {
		return nil, err
	}
	own := d.digestAt(min(callers.index, d.progress.applied.Load()))
	if own.index == callers.index && own != callers {
		raise(&d.disputed, own.index)
	}
	return appendDigest(nil, own), nil
}

// logDispute logs at most once a minute.
func (d *digestChecks) logDispute(index uint64, same, differing, voters int) {
	now, last := time.Now().UnixNano(), d.logged.Load()
	if time.Duration(now-last) >= time.Minute && d.logged.CompareAndSwap(last, now) {
		d.config.Logger.Error("raft: members have applied different entries, and no majority decides; "+
			"linearizable reads fail here; start the missing members, or stop the wrong one and restart the other",
			"index", index, "same", same, "differing", differing, "voters", voters)
	}
}

// compareRegularly finds a divergence at a member that serves no linearizable reads.
func (d *digestChecks) compareRegularly() {
	ticker := time.NewTicker(comparisonInterval * d.config.ElectionTimeout)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			_ = d.compareDigests(d.progress.applied.Load()) // a divergence stops the member, and the rest is retried
		case <-d.stopping:
			return
		}
	}
}

func raise(v *atomic.Uint64, to uint64) {
	for old := v.Load(); old < to && !v.CompareAndSwap(old, to); old = v.Load() {
	}
}
