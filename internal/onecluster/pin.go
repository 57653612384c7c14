// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const (
	// proofTimeout limits one attempt to decide about another cluster, and proofDelay is the
	// time until the next one.
	proofTimeout = 30 * time.Second
	proofDelay   = time.Second
)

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
	seen    witnesses
	lost    losses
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
	list, _ := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{}, unpinned{}, grpc.WaitForReady(true))
	if list == nil {
		return nil
	}
	if err := p.check(list); err != nil {
		return err
	}
	p.lost.checked.Store(lost)
	return nil
}

// Proof reports whether a command can resume in the cluster behind other, whose calls reach
// no cluster but the new one.
type Proof func(ctx context.Context, other grpc.ClientConnInterface) (bool, error)

// Run calls work, which uses conn, and returns its result. When another cluster responds, it
// cancels work, and calls it again for that cluster if the proof succeeds. Otherwise it
// returns a [ChangedError]. work must read again whatever depends on revisions.
func (p *Pin) Run(ctx context.Context, conn grpc.ClientConnInterface, proof Proof, work func(context.Context) error) error {
	for {
		working, stop := context.WithCancel(ctx)
		var result error
		done := make(chan struct{})
		go func() {
			defer close(done)
			result = work(working)
		}()
		change, changed := p.await(done)
		var refused error
		if changed { // before work is canceled, because its cleanup may delete the evidence
			refused = prove(ctx, conn, change, proof)
		}
		stop()
		<-done
		if !changed || ctx.Err() != nil {
			return result
		}
		if refused != nil {
			return refused
		}
		p.cluster.Store(change.To)
	}
}

// await returns the next change of the cluster, or false once done is closed without one.
func (p *Pin) await(done <-chan struct{}) (ChangedError, bool) {
	for {
		var change ChangedError
		select {
		case change = <-p.changed:
		case <-done:
			if len(p.changed) == 0 { // check reports a change before it fails the call
				return ChangedError{}, false
			}
			continue
		}
		if change.From == p.cluster.Load() { // otherwise Run has dealt with it
			return change, true
		}
	}
}

// prove waits until the other cluster can serve the proof, and returns nil if that succeeds.
func prove(ctx context.Context, conn grpc.ClientConnInterface, change ChangedError, proof Proof) error {
	for {
		limited, cancel := context.WithTimeout(ctx, proofTimeout)
		resumes, err := proof(limited, otherConn{conn, change.To})
		cancel()
		switch {
		case err == nil && resumes:
			return nil
		case err == nil:
			return change
		case errors.As(err, new(ChangedError)):
			return fmt.Errorf("%w, and the endpoints belong to more than one cluster", change)
		case !rpcerror.Unserved(err):
			return fmt.Errorf("%w (%v)", change, err)
		}
		if err := backoff.Sleep(ctx, proofDelay); err != nil {
			return err
		}
	}
}

// otherConn makes unary calls past the pin, and accepts the responses of one cluster.
type otherConn struct {
	grpc.ClientConnInterface
	cluster uint64
}

// unpinned is the option of a call that a Pin ignores.
type unpinned struct{ grpc.EmptyCallOption }

func (c otherConn) Invoke(ctx context.Context, method string, request, response any, options ...grpc.CallOption) error {
	err := c.ClientConnInterface.Invoke(ctx, method, request, response, append(slices.Clip(options), unpinned{})...)
	if id := ClusterOf(response); err == nil && id != c.cluster {
		return ChangedError{From: c.cluster, To: id}
	}
	return err
}

func (p *Pin) interceptUnary(ctx context.Context, method string, request, response any, conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	if method == pb.KV_Put_FullMethodName || method == pb.KV_Txn_FullMethodName {
		if err := p.checkBeforeWrite(ctx, conn); err != nil {
			return err
		}
	}
	err := invoke(ctx, method, request, response, conn, options...)
	isProof := slices.ContainsFunc(options, func(o grpc.CallOption) bool { _, is := o.(unpinned); return is })
	if err != nil || isProof || method == pb.Auth_Authenticate_FullMethodName { // a proof may need a new token
		return err
	}
	if err := p.check(response); err != nil {
		return err
	}
	p.seen.note(request, response)
	p.seen.sampleOnce(ctx, conn, headerOf(response))
	return nil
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
	if id == 0 { // an agent's own response may name no cluster
		return nil
	}
	p.cluster.CompareAndSwap(0, id)
	change := ChangedError{From: p.cluster.Load(), To: id}
	if change.From == change.To {
		return nil
	}
	select {
	case p.changed <- change:
	default:
	}
	return change
}
