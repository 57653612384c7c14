// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/internal/backoff"
)

// Keep-alives of all programs go to the member over a few streams:
//
//	program ── requests ──► renewals, one for each lease ──► streams to the member
//	program ◄─ responses, in the order of the requests ◄────┘
//
// Each stream carries one renewal at a time, so an error belongs to one lease.
// Renewals that reach the member together cost it a fraction: they share packets,
// wake-ups and its round trip to the quorum. So a program that renews at
// intervals waits a moment for others.
//
// A renewal that fails for lack of a member is retried: it is idempotent. Every
// response is the member's, and none is older than its request.

const (
	// gatherInterval is how often the renewals of all programs are sent. With
	// 1,000 leases at ten proxies, it halves the member's CPU time for a
	// renewal.
	gatherInterval = 100 * time.Millisecond
	// relaxedInterval is how far apart a program's requests are if one may wait
	// for the others.
	relaxedInterval = 10 * gatherInterval
	// maxRenewalStreams limits the renewals that are sent at once.
	maxRenewalStreams = 16
	// maxQueuedRenewals is how many requests of one stream are renewed ahead of
	// the one whose response is next.
	maxQueuedRenewals = 64
	// renewalTimeout is how long a renewal is retried before the program learns
	// that it fails. It is the time after which a member gives up, too.
	renewalTimeout = 7 * time.Second
	// renewalBytes is the memory of a renewal, which may outlive its call.
	renewalBytes = 4 << 10
)

// renewals are the keep-alives of all programs. Methods may be called
// concurrently.
type renewals struct {
	proxy *Proxy
	start time.Time     // of the first gatherInterval
	slots chan struct{} // holds a value for each renewal that is being sent

	mu      sync.Mutex         // guards the fields below
	running map[int64]*renewal // in flight, by lease
	waiting map[int64]*renewal // not sent yet, by lease
	idle    []*renewalStream
}

// renewal is one renewal of a lease, for all programs that ask for it before it is
// sent. A later request needs the next one, because the lease may have been renewed
// before that request.
type renewal struct {
	lease    int64
	done     chan struct{} // closed when the fields below are set
	response []byte        // a LeaseKeepAliveResponse
	err      error
}

type renewalStream struct {
	grpc.ClientStream
	cancel context.CancelFunc
}

func newRenewals(p *Proxy) *renewals {
	return &renewals{proxy: p, start: time.Now(), slots: make(chan struct{}, maxRenewalStreams), running: map[int64]*renewal{}, waiting: map[int64]*renewal{}}
}

// serveKeepAlive gathers keep-alives. A program with a token has its own permissions,
// so it gets its own stream to the member.
func (p *Proxy) serveKeepAlive(down *call) error {
	if hasToken(down.Context()) {
		return p.forwardStream(pb.Lease_LeaseKeepAlive_FullMethodName, down)
	}
	ctx, cancel := p.streamContext(down.Context(), down)
	defer cancel(nil)
	t := p.newTranslator(pb.Lease_LeaseKeepAlive_FullMethodName, down)
	asked := make(chan *renewal, maxQueuedRenewals)
	ended := make(chan error, 1)
	p.group.Go(func() { ended <- p.renewals.read(ctx, t, down, asked) })
	for {
		select {
		case next, open := <-asked:
			if !open {
				return <-ended
			}
			if err := next.respond(ctx, t, down); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// read starts renewals for a program's requests until it closes its side.
func (r *renewals) read(ctx context.Context, t *translator, down *call, asked chan<- *renewal) error {
	defer close(asked)
	var last time.Time // of the previous request
	for {
		m, charge, err := down.receive()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		m, err = t.request(ctx, m)
		if err != nil {
			return err
		}
		request := new(pb.LeaseKeepAliveRequest)
		err = m.unmarshal(request)
		down.release(charge)
		if err != nil {
			return status.Errorf(codes.Internal, "grpc: error unmarshalling request: %v", err)
		}
		gather := !last.IsZero() && time.Since(last) >= relaxedInterval
		last = time.Now()
		next, err := r.begin(request.ID, gather)
		if err != nil {
			return err
		}
		select {
		case asked <- next:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (n *renewal) respond(ctx context.Context, t *translator, down *call) error {
	select {
	case <-n.done:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if n.err != nil {
		return n.err
	}
	m, err := t.response(messageOf(n.response))
	if err != nil {
		return err
	}
	return down.send(m)
}

// begin returns the renewal of a lease that waits to be sent, or starts one.
func (r *renewals) begin(lease int64, gather bool) (*renewal, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := r.waiting[lease]; n != nil {
		return n, nil
	}
	if !r.proxy.memory.Take(budget.Requests, budget.Urgent, renewalBytes) {
		return nil, errMessageMemory
	}
	n := &renewal{lease: lease, done: make(chan struct{})}
	r.waiting[lease] = n
	r.proxy.group.Go(func() { r.run(n, gather) })
	return n, nil
}

// awaitPrevious waits until no other renewal of the lease runs, so that there are at
// most two of each lease, however often programs ask while there is no member.
func (r *renewals) awaitPrevious(n *renewal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for previous := r.running[n.lease]; previous != nil; previous = r.running[n.lease] {
		r.mu.Unlock()
		<-previous.done
		r.mu.Lock()
	}
	delete(r.waiting, n.lease)
	r.running[n.lease] = n
}

func (r *renewals) run(n *renewal, gather bool) {
	if gather { // until the renewals of all programs are sent
		_ = backoff.Sleep(r.proxy.lifetime, gatherInterval-time.Since(r.start)%gatherInterval) // renew fails too
	}
	r.awaitPrevious(n)
	ctx, cancel := context.WithTimeout(r.proxy.lifetime, renewalTimeout)
	defer cancel()
	retry := newRetry()
	for {
		n.response, n.err = r.renew(ctx, n.lease)
		if n.err == nil || retry.failed(n.err) != nil || ctx.Err() != nil {
			break
		}
		retry.wait(ctx)
	}
	r.mu.Lock()
	delete(r.running, n.lease)
	r.mu.Unlock()
	r.proxy.memory.Give(budget.Requests, renewalBytes)
	close(n.done)
}

func (r *renewals) renew(ctx context.Context, lease int64) ([]byte, error) {
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-ctx.Done():
		return nil, rpctypes.ErrGRPCTimeout
	}
	s, err := r.takeStream(ctx)
	if err != nil && ctx.Err() != nil {
		return nil, rpctypes.ErrGRPCTimeout
	} else if err != nil {
		return nil, err
	}
	// The stream outlives this request, unless that takes too long.
	defer context.AfterFunc(ctx, s.cancel)()
	response := new(message)
	_ = s.SendMsg(&pb.LeaseKeepAliveRequest{ID: lease}) // receiving returns the reason
	if err := s.RecvMsg(response); err != nil {
		s.cancel()
		r.dropIdle() // they have the same connection
		switch {
		case ctx.Err() != nil:
			return nil, rpctypes.ErrGRPCTimeout
		case errors.Is(err, io.EOF):
			return nil, rpctypes.ErrGRPCStopped
		}
		return nil, err
	}
	defer response.free()
	r.proxy.responded.noteResponse(pb.Lease_LeaseKeepAlive_FullMethodName, response)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.idle = append(r.idle, s)
	return response.data.Materialize(), nil
}

// takeStream returns the stream that was used last, or opens one as long as opening allows.
func (r *renewals) takeStream(opening context.Context) (*renewalStream, error) {
	r.mu.Lock()
	if last := len(r.idle) - 1; last >= 0 {
		defer r.mu.Unlock()
		s := r.idle[last]
		r.idle = r.idle[:last]
		return s, nil
	}
	r.mu.Unlock()
	ctx, cancel := context.WithCancel(r.proxy.lifetime)
	defer context.AfterFunc(opening, cancel)()
	// A member without a leader says so at once.
	ctx = metadata.AppendToOutgoingContext(ctx, rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader)
	up, err := r.proxy.conn.NewStream(ctx, anyStream, pb.Lease_LeaseKeepAlive_FullMethodName, callOptions...)
	if err != nil {
		cancel()
		return nil, err
	}
	return &renewalStream{up, cancel}, nil
}

func (r *renewals) dropIdle() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.idle {
		s.cancel()
	}
	r.idle = nil
}
