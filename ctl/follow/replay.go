// SPDX-License-Identifier: Apache-2.0

package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
)

const (
	// partBytes is a message size that a member accepts whatever its max-request-bytes.
	partBytes = 500 << 10
	// A request ends with the revision that brings it to batchBytes, or at batchLeases.
	batchBytes  = 256 << 10
	batchLeases = 10_000
	// revokedTTL is the TTL, in seconds, of a lease that an event names and the source has
	// revoked since. Its keys must expire if the source is lost before their deletion arrives.
	revokedTTL = 60
)

// replay hands events to the cluster in batches. A revision is never split.
func (f *Follower) replay(ctx context.Context, after int64, events []*clientv3.Event) error {
	r, bytes := &admin.ReplayRequest{After: after}, 0
	var leases []int64
	for i, e := range events {
		raw, err := proto.Marshal(e)
		if err != nil {
			return fmt.Errorf("encode an event: %w", err)
		}
		r.Events, bytes = append(r.Events, raw), bytes+len(raw)
		if id := e.Kv.Lease; id != 0 && !f.leases[id] {
			leases, f.leases[id] = append(leases, id), true
		}
		if i+1 < len(events) && (bytes < batchBytes || events[i+1].Kv.ModRevision == e.Kv.ModRevision) {
			continue
		}
		var revoked []int64
		r.Leases, revoked, err = f.readLeases(ctx, leases)
		if err != nil {
			return err
		}
		for _, id := range revoked {
			r.Leases = append(r.Leases, &admin.SourceLease{Id: id, Ttl: revokedTTL, Remaining: revokedTTL})
		}
		if _, err := f.send(ctx, r); err != nil {
			return err
		}
		r, bytes, leases = &admin.ReplayRequest{After: e.Kv.ModRevision}, 0, nil
	}
	return nil
}

func (f *Follower) send(ctx context.Context, r *admin.ReplayRequest) (state *admin.FollowState, err error) {
	if proto.Size(r) > partBytes {
		state, err = f.sendParts(ctx, r)
	} else {
		state, err = f.calls.Replay(ctx, r)
	}
	if status.Code(err) == codes.InvalidArgument {
		return nil, refuse(err)
	}
	return state, err
}

func (f *Follower) sendParts(ctx context.Context, r *admin.ReplayRequest) (*admin.FollowState, error) {
	encoded, err := proto.Marshal(r)
	if err != nil {
		return nil, fmt.Errorf("encode changes: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, f.slowTimeout())
	defer cancel()
	to, err := f.calls.ReplayParts(ctx)
	if err != nil {
		return nil, err
	}
	for part := range slices.Chunk(encoded, partBytes) {
		if to.Send(&admin.ReplayPart{Data: part}) != nil {
			break // CloseAndRecv returns why
		}
	}
	return to.CloseAndRecv()
}

// refuse marks an error of this cluster as final.
func refuse(err error) error {
	if errors.Is(rpctypes.Error(err), rpctypes.ErrRequestTooLarge) { // whose hint does not apply
		err = errors.New("a revision of the source is too large for this version of cleatd: upgrade all members of this cluster")
	}
	return refusal{err}
}
