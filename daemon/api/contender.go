// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/wire"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/watch"
)

// Locks and elections queue by creation revision, as in etcd's client library,
// with the same keys, so both can be mixed. Each contender creates the key
// NAME/LEASE, which its lease deletes on expiry. The oldest key under the name
// holds the lock or leads; every other contender waits until all older keys are
// gone.

// recipeServer is etcd's Lock and Election services.
type recipeServer struct {
	*replica
	writer  *writer
	leases  *leaseServer
	hub     *watch.Hub
	streams *streams
}

// recipeTTL is the TTL, in seconds, of a lease that is created for the caller.
const recipeTTL = 60

// contender is a key in the queue for a lock or an election.
type contender struct {
	prefix         string // the name and a slash
	key            []byte
	lease          int64
	createRevision int64
}

// newContender returns the contender of a lease, and grants a lease if there is
// none. It does not create the key.
func (s *recipeServer) newContender(ctx context.Context, c call, name []byte, lease int64) (contender, error) {
	if lease == 0 {
		r := &pb.LeaseGrantRequest{TTL: recipeTTL}
		if _, err := s.leases.leaseGrant(ctx, c, r); err != nil {
			return contender{}, err
		}
		lease = r.ID
	}
	prefix := string(name) + "/"
	return contender{prefix: prefix, key: fmt.Appendf(nil, "%s%x", prefix, lease), lease: lease}, nil
}

// waiting wraps the handler of a call that waits for other clients, without a time
// limit. The call is canceled when the server stops or takes no clients, or the cluster is closed, and for
// clients that require a leader when there has been none for a while. It fails if there is no memory for it.
func waiting[P proto.Message](s *recipeServer, rpc string, handle handler[P]) handler[P] {
	return func(ctx context.Context, c call, r P) (any, error) {
		held, release, err := s.admission.OpenCall(ctx, &c.Caller, false)
		if err != nil {
			return nil, err
		}
		defer release()
		if err := held.HoldRequest(proto.Size(r)); err != nil {
			return nil, err
		}
		ctx, end := s.streams.add(ctx, streamNeeds{leader: requiresLeader(ctx), openCluster: true, network: c.Remote != ""})
		defer end()
		if err := s.standing.check(ctx, c.Peer, toNobody); err != nil { // SetStanding cancels only those that were added before
			return nil, err
		}
		response, err := handle(ctx, c, r)
		return response, s.recipeError(rpc, err)
	}
}

// writeTxn runs a writing transaction with the caller's permissions.
func (s *recipeServer) writeTxn(ctx context.Context, c call, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	return decodeTxn(underCurrentRules(ctx, c, s.writer.submitTxn, r)) // recipeError hides the refusal from the dispatcher
}

// readTxn runs a linearizable transaction that reads one key, which needs no admission.
func (s *recipeServer) readTxn(ctx context.Context, id state.Identity, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := s.syncData(ctx, time.Now()); err != nil {
		return nil, err
	}
	reply, err := s.machine.Txn(id, r, nil)
	return decodeTxn(s.encode.Reply(reply), err)
}

// decodeTxn decodes and frees a response that was encoded for a client.
func decodeTxn(encoded any, err error) (*pb.TxnResponse, error) {
	if err != nil {
		return nil, err
	}
	text, _ := encoded.(wire.Message)
	if buffers, ok := encoded.(wire.Buffers); ok {
		defer mem.BufferSlice(buffers).Free()
		text = mem.BufferSlice(buffers).Materialize()
	}
	response := new(pb.TxnResponse)
	if err := proto.Unmarshal(text, response); err != nil {
		return nil, fmt.Errorf("decode the transaction's response: %w", err)
	}
	return response, nil
}

// readPermitted is readTxn for the holder of a permit, whose token may have expired.
func (s *recipeServer) readPermitted(ctx context.Context, p *permit, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	for {
		response, err := s.readTxn(ctx, p.identity(s.machine.Rules()), r)
		if !errors.Is(err, auth.ErrOldRevision) {
			return response, err
		}
	}
}

func oldestKey(prefix string) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key: []byte(prefix), RangeEnd: prefixEnd(prefix), Limit: 1,
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
	}
}

// prefixEnd returns the first key after all keys with the prefix.
func prefixEnd(prefix string) []byte {
	end := []byte(prefix)
	end[len(end)-1]++
	return end
}

// errContenderGone means that a contender's key was deleted while it waited.
var errContenderGone = errors.New("api: the contender's key was deleted")

// awaitOwnership waits until all older keys are gone, and returns the revision
// at which the contender was first. It fails with errContenderGone if the
// contender's key was deleted, by expiry or by a withdrawal, even if it was
// created again: then it is behind others. It fails with auth.ErrDenied when the
// caller may no longer read the queue or write its key.
func (s *recipeServer) awaitOwnership(ctx context.Context, c call, own contender) (revision int64, err error) {
	err = c.whilePermitted(ctx, own.prefix, own.key, func(ctx context.Context, p *permit) (err error) {
		revision, err = s.awaitOlderKeys(ctx, p, own)
		return err
	})
	return revision, err
}

func (s *recipeServer) awaitOlderKeys(ctx context.Context, p *permit, own contender) (revision int64, err error) {
	nextOlder := &pb.RangeRequest{
		Key: []byte(own.prefix), RangeEnd: prefixEnd(own.prefix), Limit: 1, MaxCreateRevision: own.createRevision - 1,
		SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_DESCEND,
	}
	for {
		response, err := s.readPermitted(ctx, p, &pb.TxnRequest{
			Compare: []*pb.Compare{createdAt(own.key, own.createRevision)}, Success: []*pb.RequestOp{rangeOp(nextOlder)},
		})
		if err != nil {
			return 0, err
		}
		if !response.Succeeded {
			return 0, errContenderGone
		}
		older := response.Responses[0].GetResponseRange().Kvs
		if len(older) == 0 {
			return response.Header.Revision, nil
		}
		if err := s.awaitDeletion(ctx, older[0].Key, response.Header.Revision); err != nil {
			return 0, err
		}
	}
}

func (s *recipeServer) awaitDeletion(ctx context.Context, key []byte, revision int64) error {
	err := s.watchRange(ctx, kv.Range{Key: key}, revision+1, func(_ int64, e kv.Event) (bool, error) { return e.Delete, nil })
	if errors.Is(err, kv.ErrCompacted) {
		return nil // the caller reads again
	}
	return err
}

// watchRange calls fn for each event of a range until fn returns done. revision
// is the one up to which the range has no further events.
func (s *recipeServer) watchRange(ctx context.Context, r kv.Range, from int64, fn func(revision int64, e kv.Event) (done bool, err error)) error {
	cursor := s.hub.Watch(r, from)
	defer cursor.Close()
	for {
		batch, err := cursor.Next(ctx)
		if err != nil {
			if cause := context.Cause(ctx); cause != nil {
				return cause
			}
			return err
		}
		for _, e := range batch.Events {
			if done, err := fn(batch.Revision, e.Event); done || err != nil {
				return err
			}
		}
	}
}

// recipeError translates an error for the caller of a lock or an election. In
// etcd these services are clients of their own server, and pass its errors on
// without their codes.
func (s *recipeServer) recipeError(rpc string, err error) error {
	if err == nil {
		return nil
	}
	translated := status.Convert(clientError(s.log, rpc, err))
	switch translated.Code() {
	case codes.Canceled, codes.DeadlineExceeded, codes.Unavailable, codes.Internal:
		return translated.Err()
	}
	return status.Error(codes.Unknown, translated.Message())
}

// createdAt and notCreated compare a key's creation revision, which is zero if
// the key does not exist.
func createdAt(key []byte, revision int64) *pb.Compare {
	return &pb.Compare{
		Key: key, Target: pb.Compare_CREATE, Result: pb.Compare_EQUAL,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision},
	}
}

func notCreated(key []byte) *pb.Compare { return createdAt(key, 0) }

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func putOp(own contender, value []byte) *pb.RequestOp {
	r := &pb.PutRequest{Key: own.key, Value: value, Lease: own.lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func deleteOp(key []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
}

// withdraw deletes the key of a contender that has stopped waiting. Its
// context, token or permissions may be gone, so the deletion runs as root.
// If it fails, the key is deleted when the lease expires.
func (s *recipeServer) withdraw(ctx context.Context, c call, own contender) {
	r := &pb.TxnRequest{Compare: []*pb.Compare{createdAt(own.key, own.createRevision)}, Success: []*pb.RequestOp{deleteOp(own.key)}}
	root := state.Identity{Root: true}
	if _, err := s.writer.writeReading(context.WithoutCancel(ctx), c.restarted(), root, r, state.TxnCommand(root, r)); err != nil {
		s.log.Debug("contender not removed: its key stays until the lease expires", "cause", err)
	}
}

func (own contender) owns(found *mvccpb.KeyValue) bool {
	return found.CreateRevision == own.createRevision && bytes.HasPrefix(found.Key, []byte(own.prefix))
}
