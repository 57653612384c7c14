// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"time"

	"github.com/cleatd/cleat/kv"
)

// Below SliceFormat, a member may run a version that cannot hash slices. The
// members then compare HashKV's checksum of the whole history. A compaction
// restarts that checksum, so on a large store the comparison may stay incomplete.

// CompareHistories compares the whole histories of the members.
func (c *Comparison) CompareHistories(ctx context.Context) {
	revision := c.Store.Revision()
	c.Confirm(ctx, func() map[uint64]Hash {
		hashes, failed := askMembers(c.members, func(member uint64) (Hash, error) {
			return c.hashHistory(ctx, member, revision)
		})
		for member, hash := range hashes {
			if own, known := hashes[c.Self]; !known || hash.Compacted != own.Compacted {
				failed[member] = kv.ErrCompacted
			}
		}
		c.skip(ctx, failed)
		return hashes
	})
}

// hashHistory has one member hash its history in throttled parts. One call for the
// whole history could exceed the timeout of the connection. It fails with
// kv.ErrCompacted if the revision has been compacted meanwhile.
func (c *Checker) hashHistory(ctx context.Context, member uint64, revision int64) (Hash, error) {
	var so hashState
	for !so.Done {
		response, err := c.requestHash(ctx, member, so.request(revision))
		if err != nil {
			return Hash{}, err
		}
		so, err = parseHashState(response)
		if err != nil {
			return Hash{}, err
		}
		if err := throttleHashing(ctx, so.took); err != nil {
			return Hash{}, err
		}
	}
	return Hash{so.Hash, so.Compacted}, nil
}

// handleHistory hashes the next part of this member's history up to a revision, for
// which it waits. The response is empty if the revision has been compacted.
func (c *Checker) handleHistory(ctx context.Context, request []byte) ([]byte, error) {
	revision, n := binary.Varint(request)
	if n <= 0 {
		return nil, fmt.Errorf("daemon: malformed hash request of %d bytes", len(request))
	}
	so, err := parseHashState(request[n:])
	if err != nil {
		return nil, err
	}
	if err := c.Store.Wait(ctx, revision); err != nil {
		return nil, err
	}
	began := time.Now()
	so.HashProgress, err = c.Store.ContinueHash(revision, so.HashProgress)
	if errors.Is(err, kv.ErrCompacted) {
		return nil, nil
	}
	so.took = time.Since(began)
	c.seconds.Add(so.took.Seconds())
	return so.append(nil), err
}

// hashState is the progress of a member's hash and the duration of the last
// part. It travels with every request and response, so that the hashing member
// keeps no state.
type hashState struct {
	kv.HashProgress
	took time.Duration
}

func (h hashState) request(revision int64) []byte {
	return h.append(binary.AppendVarint(nil, revision))
}

func (h hashState) append(b []byte) []byte {
	done := byte(0)
	if h.Done {
		done = 1
	}
	b = binary.BigEndian.AppendUint32(append(b, done), h.Hash)
	for _, n := range []int64{h.Compacted, h.Next, int64(h.took)} {
		b = binary.AppendVarint(b, n)
	}
	return b
}

func parseHashState(b []byte) (h hashState, err error) {
	malformed := fmt.Errorf("daemon: malformed hash state of %d bytes", len(b))
	if len(b) < 5 {
		return h, malformed
	}
	h.Done, h.Hash = b[0] == 1, binary.BigEndian.Uint32(b[1:])
	b = b[5:]
	for _, to := range []*int64{&h.Compacted, &h.Next, (*int64)(&h.took)} {
		value, n := binary.Varint(b)
		if n <= 0 {
			return h, malformed
		}
		*to, b = value, b[n:]
	}
	if len(b) != 0 {
		return h, malformed
	}
	return h, nil
}
