// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"io"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/lease"
)

// maxRenewals is how many renewals of one stream may be in flight. Each waits for a quorum, and
// etcd's client renews all its leases on one stream and repeats a late renewal twice a second. One
// after the other, they would queue up on a busy cluster until a lease expires.
const maxRenewals = 32

// leaseKeepAlive serves the stream in goroutines of its own: when the server
// stops, only the handler's return wakes a blocked receive or send. They
// exit soon after the handler, and Stop waits for them.
func (s *leaseServer) leaseKeepAlive(stream *rpcStream) error {
	ctx, end := context.WithCancelCause(stream.ctx)
	s.group.Go(func() { s.receiveRenewals(ctx, end, stream) })
	<-ctx.Done()
	if err := context.Cause(ctx); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// receiveRenewals starts a renewal for each request. Each sends its response, or ends the stream,
// after the one before it has.
func (s *leaseServer) receiveRenewals(ctx context.Context, end context.CancelCauseFunc, stream *rpcStream) {
	slots, previous := make(chan struct{}, maxRenewals), make(chan struct{})
	close(previous)
	for ctx.Err() == nil {
		slots <- struct{}{}
		id, err := s.receiveRenewal(stream)
		if err != nil {
			<-previous
			end(err)
			return
		}
		turn, done := previous, make(chan struct{})
		previous = done
		s.group.Go(func() {
			defer func() { close(done); <-slots }()
			response, err := s.renew(stream, id)
			<-turn
			if err == nil && ctx.Err() == nil {
				if err = stream.send(response); err != nil {
					err = stream.countFailure("send", "lease-keepalive", err)
				}
			}
			if err != nil {
				end(err)
			}
		})
	}
}

// receiveRenewal returns the next lease that the caller may renew, or io.EOF.
func (s *leaseServer) receiveRenewal(stream *rpcStream) (id int64, _ error) {
	var r pb.LeaseKeepAliveRequest
	if err := stream.receive(&r); errors.Is(err, io.EOF) {
		return 0, err
	} else if err != nil {
		return 0, stream.countFailure("receive", "lease-keepalive", err)
	}
	return r.ID, s.mayRenew(stream, r.ID)
}

func (s *leaseServer) renew(stream *rpcStream, id int64) (*pb.LeaseKeepAliveResponse, error) {
	// The header is read before the renewal, so that its revision is never
	// one at which the lease had already expired.
	response := &pb.LeaseKeepAliveResponse{Header: s.encode.Header(s.revision()), ID: id}
	now := time.Now()
	ttl, err := s.forwarder.askKeeper(s.deadlines.context(stream.ctx, now), forwardRenew, id)
	if errors.Is(err, lease.ErrNotFound) {
		return response, nil
	}
	if err != nil {
		return nil, s.deadlines.leaderWaitError(stream.ctx, err)
	}
	s.owners.NoteRenewal(id, stream.client(), now)
	response.TTL = ttl
	return response, nil
}

// mayRenew checks permissions on each renewal, since they may change while the
// stream is open. The administrator needs none, but waits for the replay too, because
// the response has this member's revision.
func (s *leaseServer) mayRenew(stream *rpcStream, lease int64) error {
	if s.replaying() {
		if err := s.sync(stream.ctx, time.Now()); err != nil {
			return err
		}
	}
	if err := s.checkMigrated(stream.ctx, time.Now()); err != nil { // no leader keeps the leases then
		return err
	}
	id, err := stream.identity(stream.ctx)
	if err != nil {
		return err
	}
	return s.machine.MayRenew(id, lease)
}
