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

var errMalformedForward = errors.New("api: malformed forwarded lease request or response")

// HandleForwardedLease serves a lease request that another member forwarded.
func HandleForwardedLease(ctx context.Context, keeper LeaseKeeper, request []byte) ([]byte, error) {
	if len(request) < 2 {
		return nil, errMalformedForward
	}
	id, n := binary.Varint(request[1:])
	if n != len(request)-1 {
		return nil, errMalformedForward
	}
	values := make([]int64, 1)
	var err error
	switch request[0] {
	case forwardRenew:
		values[0], err = keeper.Renew(ctx, id)
	case forwardRemaining:
		var left time.Duration
		left, err = keeper.Remaining(id)
		values[0] = int64(left)
	case forwardByExpiry:
		values, err = keeper.ByExpiry()
	default:
		return nil, fmt.Errorf("%w: unknown kind %d", errMalformedForward, request[0])
	}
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

// leaseForwarder asks whichever member's lease keeper has the clocks.
type leaseForwarder struct {
	*replica
	keeper   LeaseKeeper
	toLeader func(context.Context, []byte) ([]byte, error) // nil if this is the only member
}

func (f *leaseForwarder) renewLease(ctx context.Context, id int64) (ttl int64, err error) {
	return f.askKeeper(ctx, forwardRenew, id, func() (int64, error) { return f.keeper.Renew(ctx, id) })
}

func (f *leaseForwarder) remainingTTL(ctx context.Context, id int64) (time.Duration, error) {
	nanos, err := f.askKeeper(ctx, forwardRemaining, id, func() (int64, error) {
		left, err := f.keeper.Remaining(id)
		return int64(left), err
	})
	return time.Duration(nanos), err
}

// askKeeper asks this member's lease keeper, and the leader's if that is another.
//
// A client gives up a lease that is reported as gone, so only a linearizable read
// of the lease table leads to [lease.ErrNotFound]. A keeper alone may miss a live
// lease: a follower can apply a grant before the leader does, and a leader of an
// older version responds without confirming its leadership.
func (f *leaseForwarder) askKeeper(ctx context.Context, kind byte, id int64, local func() (int64, error)) (int64, error) {
	for {
		value, err := local()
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
		ids, err = f.forwardByExpiry(ctx)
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

func (f *leaseForwarder) forwardByExpiry(ctx context.Context) ([]int64, error) {
	response, err := f.toLeader(ctx, []byte{forwardByExpiry, 0})
	if err != nil {
		return nil, err
	}
	if len(response) == 0 || response[0] != forwardedOK {
		return nil, lease.ErrNotLeading
	}
	var ids []int64
	for response = response[1:]; len(response) > 0; {
		id, n := binary.Varint(response)
		if n <= 0 {
			return nil, errMalformedForward
		}
		ids, response = append(ids, id), response[n:]
	}
	return ids, nil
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

func (f *leaseForwarder) forwardLease(ctx context.Context, kind byte, id int64) (int64, error) {
	request := binary.AppendVarint([]byte{kind}, id)
	for {
		response, err := f.toLeader(ctx, request)
		switch {
		case err != nil:
			return 0, err
		case len(response) == 0:
			return 0, errMalformedForward
		case response[0] == forwardedNotFound:
			return 0, lease.ErrNotFound
		case response[0] == forwardedOK:
			value, n := binary.Varint(response[1:])
			if n <= 0 {
				return 0, errMalformedForward
			}
			return value, nil
		case response[0] != forwardedNotLeading:
			return 0, fmt.Errorf("%w: unknown outcome %d", errMalformedForward, response[0])
		}
		if err := awaitKeeper(ctx); err != nil {
			return 0, err
		}
	}
}
