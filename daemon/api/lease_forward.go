// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/lease"
)

// Only the leader knows a lease's remaining time. Other members forward
// requests about it to the leader.
//
// Request: kind, lease ID. Response: outcome, then seconds (renewal), nanoseconds
// (remaining time) or the IDs of all leases (by expiry; the request's ID is zero).
// Members of different versions exchange these.
const (
	forwardRenew byte = iota + 1
	forwardRemaining
	forwardByExpiry
)

const (
	forwardedOK byte = iota
	forwardedNotFound
	forwardedNotLeading // or its lease clocks have not started yet
)

var (
	errMalformedForward = errors.New("api: malformed forwarded lease request or response")
	errKeeperNotReady   = errors.New("api: the leader's lease clocks are not running")
)

// HandleForwardedLease serves a lease request that another member forwarded.
func HandleForwardedLease(ctx context.Context, keeper LeaseKeeper, request []byte) ([]byte, error) {
	if len(request) < 2 {
		return nil, errMalformedForward
	}
	id, n := binary.Varint(request[1:])
	if n != len(request)-1 {
		return nil, errMalformedForward
	}
	values, err := askLocalKeeper(ctx, keeper, request[0], id)
	switch {
	case err == nil:
		response := []byte{forwardedOK}
		for _, value := range values {
			response = binary.AppendVarint(response, value)
		}
		return response, nil
	case errors.Is(err, lease.ErrNotFound):
		return []byte{forwardedNotFound}, nil
	case errors.Is(err, lease.ErrNotLeading):
		return []byte{forwardedNotLeading}, nil
	}
	return nil, err
}

// askLocalKeeper returns the values of the response to a request.
func askLocalKeeper(ctx context.Context, keeper LeaseKeeper, kind byte, id int64) ([]int64, error) {
	switch kind {
	case forwardRenew:
		ttl, err := keeper.Renew(ctx, id)
		return []int64{ttl}, err
	case forwardRemaining:
		left, err := keeper.Remaining(id)
		return []int64{int64(left)}, err
	case forwardByExpiry:
		return keeper.ByExpiry()
	}
	return nil, fmt.Errorf("%w: unknown kind %d", errMalformedForward, kind)
}

// leaseForwarder sends requests about leases to the leader's lease keeper, which may be this
// member's.
type leaseForwarder struct {
	*replica
	keeper   LeaseKeeper
	toLeader func(context.Context, []byte) ([]byte, error) // nil if this is the only member
}

// askKeeper sends forwardRenew or forwardRemaining to this member's lease keeper, and to
// the leader's if that is another one.
//
// A client gives up a lease that is reported as gone, so only a linearizable read
// of the lease table leads to [lease.ErrNotFound]. A keeper alone may miss a live
// lease: a follower can apply a grant before the leader does.
func (f *leaseForwarder) askKeeper(ctx context.Context, kind byte, id int64) (int64, error) {
	for {
		values, err := askLocalKeeper(ctx, f.keeper, kind, id)
		value := values[0]
		if errors.Is(err, lease.ErrNotLeading) && f.toLeader != nil {
			value, err = f.forwardLease(ctx, kind, id)
		}
		if !errors.Is(err, lease.ErrNotFound) {
			return value, err
		}
		if err := f.node.AwaitReadIndex(ctx); err != nil {
			return 0, err
		}
		if _, live := f.machine.Leases().Lookup(id); !live {
			return 0, lease.ErrNotFound
		}
		if err := awaitKeeper(ctx); err != nil {
			return 0, err
		}
	}
}

// listLeaderTimeout limits how long a list of leases waits for the leader's order.
const listLeaderTimeout = time.Second

// sortByExpiry sorts leases by the leader's clocks. A list of leases needs no
// leader: without one, they are in the order in which the next leader would let
// them expire.
func (f *leaseForwarder) sortByExpiry(ctx context.Context, leases []lease.Lease) {
	slices.SortFunc(leases, lease.CompareRemaining)
	if len(leases) < 2 {
		return
	}
	ids, err := f.keeper.ByExpiry()
	if errors.Is(err, lease.ErrNotLeading) && f.toLeader != nil && f.node.Status().Leader != 0 {
		ids, err = f.askLeader(ctx, forwardByExpiry, 0)
	}
	if err != nil {
		return
	}
	position := make(map[int64]int, len(ids))
	for i, id := range ids {
		position[id] = i - len(ids) // leases that the leader no longer has are last
	}
	slices.SortStableFunc(leases, func(a, b lease.Lease) int { return cmp.Compare(position[a.ID], position[b.ID]) })
}

// askLeader is askLocalKeeper at the leader.
func (f *leaseForwarder) askLeader(ctx context.Context, kind byte, id int64) (values []int64, _ error) {
	response, err := f.toLeader(ctx, binary.AppendVarint([]byte{kind}, id))
	switch {
	case err != nil:
		return nil, err
	case len(response) == 0:
		return nil, errMalformedForward
	case response[0] == forwardedNotFound:
		return nil, lease.ErrNotFound
	case response[0] == forwardedNotLeading:
		return nil, errKeeperNotReady
	case response[0] != forwardedOK:
		return nil, fmt.Errorf("%w: unknown outcome %d", errMalformedForward, response[0])
	}
	for response = response[1:]; len(response) > 0; {
		value, n := binary.Varint(response)
		if n <= 0 {
			return nil, errMalformedForward
		}
		values, response = append(values, value), response[n:]
	}
	return values, nil
}

// forwardRetryDelay is the delay before asking a leader again whose lease
// clocks have not started, or lack a lease.
const forwardRetryDelay = 10 * time.Millisecond

// awaitKeeper waits before the next request to the leader's lease keeper.
func awaitKeeper(ctx context.Context) error {
	if err := backoff.Sleep(ctx, forwardRetryDelay); err != nil {
		return fmt.Errorf("%w: %w", lease.ErrNotLeading, err)
	}
	return nil
}

// forwardLease asks the leader for one value, and repeats that until its clocks run.
func (f *leaseForwarder) forwardLease(ctx context.Context, kind byte, id int64) (int64, error) {
	for {
		values, err := f.askLeader(ctx, kind, id)
		if len(values) > 0 {
			return values[0], nil
		}
		if !errors.Is(err, errKeeperNotReady) {
			return 0, cmp.Or(err, errMalformedForward)
		}
		if err := awaitKeeper(ctx); err != nil {
			return 0, err
		}
	}
}
