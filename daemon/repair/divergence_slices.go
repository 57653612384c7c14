// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/kv"
)

// The leader keeps a cursor, and has all members hash the slice that begins
// there, at the leader's revisions of that moment (see kv.Slice). Nothing but the
// cursor passes from one slice to the next. So a compaction costs at most the
// slice in flight, and no member keeps state or old files for the check.
//
// The messages follow cluster.RequestHash. Numbers are varints.
//
//	request                                                 response
//	0, 1, compacted, revision, horizon, cost, cursor        hash, duration, next cursor; empty if compacted
//	0, 2: a comparison is complete                          1
//
// A cursor is stage, main revision, sub-revision, and the key up to the end.
const (
	slicePrefix      = "\x00\x01"
	completionNotice = "\x00\x02"
)

const (
	// DefaultSliceCost is the size of a slice: about 3,600 small records, or 4 MiB.
	DefaultSliceCost = 1 << 15

	// A member that fails is asked again for as long as the comparison had run,
	// up to maxSliceRetryTime. So a restart does not void a long comparison, and a
	// member that is down does not delay that of the others.
	maxSliceRetryTime = 5 * time.Minute
	sliceRetryDelay   = time.Second
)

// CompareSlices compares the members' data in slices of a cost.
func (c *Comparison) CompareSlices(ctx context.Context, cost int64) {
	began := time.Now()
	slice := kv.Slice{Horizon: c.Store.Revision(), Cost: cost}
	for slice.From.Stage != kv.StageDone && len(c.members) > 1 {
		var own sliceHash
		var known bool
		c.Confirm(ctx, func() map[uint64]uint32 {
			responses := c.HashSlice(ctx, slice, min(time.Since(began), maxSliceRetryTime))
			own, known = responses[c.Self]
			hashes := make(map[uint64]uint32)
			for member, r := range responses {
				hashes[member] = r.hash
			}
			return hashes
		})
		if !known {
			c.Incomplete = true
			return
		}
		slice.From = own.next
	}
}

// HashSlice has the members hash a slice at the same, current revisions. It skips
// those that still fail after retryTime.
func (c *Comparison) HashSlice(ctx context.Context, slice kv.Slice, retryTime time.Duration) map[uint64]sliceHash {
	for deadline := time.Now().Add(retryTime); ; {
		slice.Compacted = c.Store.Compacted() // first, so that it is not above the revision
		slice.Revision = max(c.Store.Revision(), slice.Compacted)
		request := appendSlice([]byte(slicePrefix), slice)
		responses, failed := askMembers(c.members, func(member uint64) (sliceHash, error) {
			response, err := c.requestHash(ctx, member, request)
			if err != nil {
				return sliceHash{}, err
			}
			return parseSliceHash(response)
		})
		var took time.Duration
		for _, r := range responses {
			took = max(took, r.took)
		}
		if throttleHashing(ctx, took) != nil {
			return nil
		}
		if c.overtaken(ctx, slice, failed) {
			continue
		}
		if len(failed) == 0 || time.Until(deadline) < sliceRetryDelay {
			c.skip(ctx, failed)
			return responses
		}
		if backoff.Sleep(ctx, sliceRetryDelay) != nil {
			return nil
		}
	}
}

// overtaken reports whether a member has failed because the cluster was compacted
// after the slice's revisions were chosen. A follower may apply a compaction
// before the leader does.
func (c *Comparison) overtaken(ctx context.Context, slice kv.Slice, failed map[uint64]error) bool {
	compacted := slices.ContainsFunc(slices.Collect(maps.Values(failed)), func(err error) bool {
		return errors.Is(err, kv.ErrCompacted)
	})
	return compacted && c.Node.AwaitReadIndex(ctx) == nil && c.Store.Compacted() > slice.Compacted
}

// announceCompletion tells the members that a comparison is complete, so that the
// next leader knows its age.
func (c *Comparison) announceCompletion(ctx context.Context) {
	// A member that misses the notice overestimates the age until the next one.
	_, _ = askMembers(c.members, func(member uint64) ([]byte, error) {
		return c.requestHash(ctx, member, []byte(completionNotice))
	})
}

// Handle handles a request of the leader's corruption check.
func (c *DivergenceChecker) Handle(ctx context.Context, request []byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, hashTimeout)
	defer cancel()
	if string(request) == completionNotice {
		c.SetCompared(time.Now())
		c.included.Store(true)
		return []byte{1}, nil
	}
	if encoded, found := bytes.CutPrefix(request, []byte(slicePrefix)); found {
		return c.handleSlice(ctx, encoded)
	}
	return nil, fmt.Errorf("daemon: unknown hash request of %d bytes", len(request))
}

// handleSlice hashes a slice as soon as this member has reached its revision.
func (c *DivergenceChecker) handleSlice(ctx context.Context, request []byte) ([]byte, error) {
	slice, err := parseSlice(request)
	if err != nil {
		return nil, err
	}
	if err := c.Store.Wait(ctx, slice.Revision); err != nil {
		return nil, fmt.Errorf("wait for revision %d: %w", slice.Revision, err)
	}
	began := time.Now()
	hash, next, err := c.Store.HashSlice(slice)
	if errors.Is(err, kv.ErrCompacted) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	took := time.Since(began)
	c.seconds.Add(took.Seconds())
	return sliceHash{hash, took, next}.append(nil), nil
}

type sliceHash struct {
	hash uint32
	took time.Duration
	next kv.Cursor
}

func (h sliceHash) append(b []byte) []byte {
	return appendSliceMessage(b, h.next, int64(h.hash), int64(h.took))
}

func parseSliceHash(b []byte) (h sliceHash, err error) {
	var hash int64
	h.next, err = parseSliceMessage(b, &hash, (*int64)(&h.took))
	h.hash = uint32(hash)
	return h, err
}

func appendSlice(b []byte, s kv.Slice) []byte {
	return appendSliceMessage(b, s.From, s.Compacted, s.Revision, s.Horizon, s.Cost)
}

func parseSlice(b []byte) (s kv.Slice, err error) {
	s.From, err = parseSliceMessage(b, &s.Compacted, &s.Revision, &s.Horizon, &s.Cost)
	return s, err
}

func appendSliceMessage(b []byte, c kv.Cursor, numbers ...int64) []byte {
	for _, n := range append(numbers, int64(c.Stage), c.Main, int64(c.Sub)) {
		b = binary.AppendVarint(b, n)
	}
	return append(b, c.Key...)
}

func parseSliceMessage(message []byte, numbers ...*int64) (c kv.Cursor, err error) {
	var stage, sub int64
	rest := message
	for _, to := range append(numbers, &stage, &c.Main, &sub) {
		value, n := binary.Varint(rest)
		if n <= 0 {
			return c, fmt.Errorf("daemon: malformed slice message of %d bytes", len(message))
		}
		*to, rest = value, rest[n:]
	}
	if stage < 0 || stage > int64(kv.StageDone) || c.Main < 0 || int64(uint32(sub)) != sub {
		return c, fmt.Errorf("daemon: malformed cursor with stage %d and revision %d.%d", stage, c.Main, sub)
	}
	c.Stage, c.Sub, c.Key = kv.Stage(stage), uint32(sub), string(rest)
	return c, nil
}
