// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/cleatd/cleat/admin"
)

// A [Pin] keeps a long-running command with its cluster. An address can pass to
// another cluster at any time, as when a machine loses its data directory. A [Pin] checks the
// cluster ID in each response, and [Pin.Run] resumes under another ID only by a [Rule].

// ChangedError means that a response came from another cluster than the earlier ones.
type ChangedError struct{ From, To uint64 }

func (e ChangedError) Error() string {
	return fmt.Sprintf("cluster %x responds in place of cluster %x", e.To, e.From)
}

// ClusterOf returns the cluster ID in the header of a response of etcd's API, or zero.
func ClusterOf(response any) uint64 { return headerOf(response).GetClusterId() }

func headerOf(response any) *pb.ResponseHeader {
	r, ok := response.(interface{ GetHeader() *pb.ResponseHeader })
	if !ok {
		return nil
	}
	return r.GetHeader()
}

// Pin keeps a connection with the cluster that responds first. etcd's client reconnects and
// resumes its watches by itself, whichever cluster has the address by then. With a Pin, a
// response of another cluster fails its call with a [ChangedError] and never reaches the
// caller. After a lost connection, it asks for the ID before it sends a put or a transaction.
// Any other request has taken effect in that cluster all the same, and so has a write through a
// proxy that keeps the connection.
//
// It is safe for concurrent use.
type Pin struct {
	cluster atomic.Uint64
	changed chan ChangedError // has the first change that Run has not seen yet
	lost    losses

	mu       sync.Mutex             // guards the fields below
	revision int64                  // the highest in a response that was accepted
	lineage  *admin.LineageResponse // from LearnLineage; may be nil
}

// NewPin returns a pin for one connection.
func NewPin() *Pin { return &Pin{changed: make(chan ChangedError, 1)} }

// DialOptions returns the options with which the connection must be made.
func (p *Pin) DialOptions() []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(p.interceptUnary), grpc.WithChainStreamInterceptor(p.interceptStream),
		grpc.WithStatsHandler(&p.lost),
	}
}

// losses is a [stats.Handler] that counts the connections that have ended.
type losses struct {
	count   atomic.Int64
	checked atomic.Int64 // the count before the last successful checkBeforeWrite
}

func (*losses) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*losses) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*losses) HandleRPC(context.Context, stats.RPCStats)                         {}

func (l *losses) HandleConn(_ context.Context, event stats.ConnStats) {
	if _, ended := event.(*stats.ConnEnd); ended {
		l.count.Add(1)
	}
}

// checkBeforeWrite returns a [ChangedError] if the connection was lost, and another cluster
// responds now. If none responds, it leaves the error to the write.
func (p *Pin) checkBeforeWrite(ctx context.Context, conn grpc.ClientConnInterface) error {
	lost := p.lost.count.Load()
	if lost == p.lost.checked.Load() {
		return nil
	}
	_, err := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{}, grpc.WaitForReady(true))
	if errors.As(err, new(ChangedError)) {
		return err
	}
	if err == nil {
		p.lost.checked.Store(lost)
	}
	return nil
}

func (p *Pin) interceptUnary(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if method == pb.KV_Put_FullMethodName || method == pb.KV_Txn_FullMethodName {
		if err := p.checkBeforeWrite(ctx, conn); err != nil {
			return err
		}
	}
	err := invoke(ctx, method, request, response, conn, options...)
	if err != nil || method == pb.Auth_Authenticate_FullMethodName { // asking another cluster for its lineage may need a token
		return err
	}
	return p.check(response)
}

func (p *Pin) interceptStream(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string,
	open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
	ctx, cancel := context.WithCancel(ctx)
	stream, err := open(ctx, d, conn, method, options...)
	if err != nil {
		cancel()
		return nil, err
	}
	return pinnedStream{stream, p, cancel}, nil
}

type pinnedStream struct {
	grpc.ClientStream
	pin    *Pin
	cancel context.CancelFunc
}

func (s pinnedStream) RecvMsg(response any) error {
	err := s.ClientStream.RecvMsg(response)
	if err == nil {
		err = s.pin.check(response)
	}
	if err != nil {
		s.cancel()
	}
	return err
}

func (p *Pin) check(response any) error {
	id := ClusterOf(response)
	if id == 0 { // a lineage has no header, and an agent's own response may name no cluster
		return nil
	}
	p.cluster.CompareAndSwap(0, id)
	change := ChangedError{From: p.cluster.Load(), To: id}
	if change.From == change.To {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.revision = max(p.revision, headerOf(response).GetRevision())
		return nil
	}
	select {
	case p.changed <- change:
	default:
	}
	return change
}
