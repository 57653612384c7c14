// SPDX-License-Identifier: Apache-2.0

package witness

import (
	"context"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Bystander is a client that nobody has pointed to the second site. It stays with one member of
// the first, and has the role root. It uses gRPC directly, because etcd's client hides refusals
// of streams. One goroutine uses it.
type Bystander struct {
	conn  *grpc.ClientConn
	lease clientv3.LeaseID
	watch pb.Watch_WatchClient // nil unless it was opened before the hand-over
}

var bystanderKey = []byte("bystander")

// NewBystander returns one that tries to renew a lease, which must exist at the hand-over.
func NewBystander(conn *grpc.ClientConn, lease clientv3.LeaseID) *Bystander {
	return &Bystander{conn: conn, lease: lease}
}

// OpenWatch opens a watch that lasts as long as ctx, and that the hand-over must cancel.
func (b *Bystander) OpenWatch(ctx context.Context) (err error) {
	b.watch, err = b.createWatch(ctx)
	return err
}

// Check fails with [ErrActs] if the member confirms a request, and returns nil only if it refuses
// each one for good. A timeout or an unreachable member therefore does not pass for a refusal.
func (b *Bystander) Check(ctx context.Context) error {
	kv, auth := pb.NewKVClient(b.conn), pb.NewAuthClient(b.conn)
	get := &pb.RangeRequest{Key: bystanderKey}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: get}}}}
	user := &pb.AuthUserAddRequest{Name: "bystander", Options: &authpb.UserAddOptions{NoPassword: true}}
	for _, request := range []struct {
		name string
		send func() error
	}{
		{"a renewal", func() error { return b.renew(ctx) }},
		{"a linearizable read", func() error { return errorOf(kv.Range(ctx, get)) }},
		{"a transaction that reads", func() error { return errorOf(kv.Txn(ctx, txn)) }},
		{"a write", func() error { return errorOf(kv.Put(ctx, &pb.PutRequest{Key: bystanderKey})) }},
		{"a new lease", func() error {
			return errorOf(pb.NewLeaseClient(b.conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: leaseTTL}))
		}},
		{"a new user", func() error { return errorOf(auth.UserAdd(ctx, user)) }},
		{"a new role", func() error { return errorOf(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "bystander"})) }},
		// These come last, because a member that lags knows of the fence only after a linearizable read.
		{"a new watch", func() error { return errorOf(b.createWatch(ctx)) }},
		{"the open watch", func() error { return b.awaitCancellation(ctx) }},
	} {
		err := request.send()
		if err == nil {
			return fmt.Errorf("%w: it has confirmed %s", ErrActs, request.name)
		}
		if !errors.Is(err, errNoWatch) && status.Code(err) != codes.FailedPrecondition {
			return fmt.Errorf("%s is not refused: %w", request.name, err)
		}
	}
	return nil
}

func (b *Bystander) renew(ctx context.Context) error {
	stream, err := pb.NewLeaseClient(b.conn).LeaseKeepAlive(ctx)
	if err != nil {
		return err
	}
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(b.lease)}) // Recv returns its error
	return errorOf(stream.Recv())
}

func (b *Bystander) createWatch(ctx context.Context) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(b.conn).Watch(ctx)
	if err != nil {
		return nil, err
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: bystanderKey}}
	_ = stream.Send(&pb.WatchRequest{RequestUnion: create}) // Recv returns its error
	return stream, errorOf(stream.Recv())
}

var errNoWatch = errors.New("no watch was open")

// awaitCancellation returns the error of the open watch. It closes the connection if that stays
// silent, because nothing else interrupts Recv.
func (b *Bystander) awaitCancellation(ctx context.Context) error {
	if b.watch == nil {
		return errNoWatch
	}
	stop := context.AfterFunc(ctx, func() { _ = b.conn.Close() })
	err := errorOf(b.watch.Recv())
	if !stop() {
		return fmt.Errorf("%w: the watch stays silent", ErrActs)
	}
	return err
}

func errorOf[T any](_ T, err error) error { return err }
