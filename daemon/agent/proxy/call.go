// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"net"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/tap"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/recipe"
)

const (
	// maxRequestBytes is what a member accepts with the largest max-request-bytes. The
	// member's own setting applies too.
	maxRequestBytes = 32<<20 + 512<<10
	// maxMetadataBytes limits the headers of a call.
	maxMetadataBytes = 64 << 10
	// requestWindow is how much a client may send on a stream ahead of the handler.
	requestWindow = 64 << 10
)

// call is a client's RPC with its memory.
type call struct {
	grpc.ServerStream // set by the handler

	budget     *Budget
	connection *budget.Account
	memory     *budget.Account // a part of connection; closed when gRPC has nothing left of the call
	arriving   *budget.Call    // holds the requests that the handler has not received
	pool       budget.Pool     // of a stream's responses
	rank       budget.Rank     // of its small messages
	local      net.Addr        // to which the client has connected

	refused context.Context         // done if a request does not fit; the handler then returns the cause
	pinned  map[*watchResponse]*pin // under the lock of pins; nil after End
}

// newCall reserves the fixed cost of a call, or fails with ErrMemory. The caller calls End.
func newCall(ctx context.Context, b *Budget, connection *budget.Account, info *tap.Info) (*call, error) {
	c := &call{budget: b, connection: connection, memory: connection.Part(), pool: budget.Responses, rank: budget.Small, pinned: map[*watchResponse]*pin{}}
	method, sessionRank := info.FullMethodName, budget.Medium
	switch method {
	case pb.Watch_Watch_FullMethodName:
		c.pool = budget.Events
	case pb.Lease_LeaseKeepAlive_FullMethodName:
		// With Urgent sessions, one user's streams would leave no room for the watchers of others.
		c.pool, c.rank, sessionRank = budget.Requests, budget.Urgent, budget.Small
	}
	bytes := callBytes + int64(len(method)) + 3*budget.MetadataBytes(info.Header) // received, copied and sent on
	if !isUnary(method) || method == recipe.Lock_Lock_FullMethodName || method == recipe.Election_Campaign_FullMethodName {
		if !c.memory.Take(budget.Sessions, sessionRank, bytes) {
			return nil, ErrMemory
		}
		bytes = 0
	}
	c.arriving = budget.BeginCall(ctx, connection, c.rank, bytes)
	if c.arriving == nil {
		c.memory.Close()
		return nil, ErrMemory
	}
	refused, refuse := context.WithCancelCause(context.Background())
	c.refused, c.arriving.OnRefusal = refused, func() { refuse(errMessageMemory) }
	return c, nil
}

// Data and End implement [budget.Stream].
func (c *call) Data(b []byte) error { return c.arriving.Data(b) }

func (c *call) End() {
	c.arriving.End()
	c.unpinAll()
	c.memory.Close()
}

// receive returns the next request and its charge, which lasts until release or the end of
// the call. A compressed request is charged with its full size only now.
func (c *call) receive() (m *message, charge int, err error) {
	m = new(message)
	if err := c.RecvMsg(m); err != nil {
		return nil, 0, err
	}
	charge = m.data.Len()
	c.arriving.Received(charge)
	if !c.charge(charge) {
		m.free()
		return nil, 0, errMessageMemory
	}
	return m, charge, nil
}

// receiveOnly returns the request of a unary call.
func (c *call) receiveOnly() (*message, error) {
	var m *message
	err := c.arriving.Receive(func() (err error) {
		m, _, err = c.receive()
		return err
	})
	if errors.Is(err, budget.ErrNoRoom) {
		return nil, errMessageMemory
	} else if err != nil {
		return nil, err
	}
	return m, nil
}

// charge reserves the memory of a request. A tiny one is urgent: it may be a renewal, and
// its refusal would close a stream with all its watchers.
func (c *call) charge(size int) bool {
	rank := budget.RankOf(int64(size))
	if size <= budget.FreeBytes {
		rank = budget.Urgent
	}
	return c.memory.Take(budget.Requests, rank, int64(size))
}

func (c *call) release(charge int) { c.memory.Give(budget.Requests, int64(charge)) }

// send sends a small response of a stream, or fails with errStreamMemory.
func (c *call) send(m *message) error {
	size := int64(m.data.Len() + messageOverheadBytes)
	if !c.memory.Take(c.pool, c.rank, size) {
		return errStreamMemory
	}
	return sendMessage(c.SendMsg, m, func() { c.memory.Give(c.pool, size) })
}

// sendStreamed sends a response of a forwarded stream when it fits, whatever its size. Until
// then it counts as a session. If that pool is full too, it fails with errStreamMemory.
func (c *call) sendStreamed(ctx context.Context, m *message) error {
	if c.rank == budget.Urgent {
		return c.send(m)
	}
	weight, rank := c.budget.weight(c.pool, m.data.Len()+messageOverheadBytes)
	switch {
	case c.memory.Take(c.pool, rank, weight):
	case c.memory.Take(budget.Sessions, budget.Large, weight):
		err := c.memory.Await(ctx, c.pool, rank, weight)
		c.memory.Give(budget.Sessions, weight)
		if err != nil {
			return err
		}
	case c.pool == budget.Responses && c.memory.Take(c.pool, budget.Medium, weight): // it overtakes the waiting reads
	default:
		return errStreamMemory
	}
	return sendMessage(c.SendMsg, m, func() { c.memory.Give(c.pool, weight) })
}

// sendEvents sends a message that shares the bytes of admitted events. As JSON, each watcher
// needs copies of its own, so it waits until they fit. Its exchange counts them from then on.
func (c *call) sendEvents(m *message, events *watchResponse) error {
	var copies int64
	if size := m.data.Len(); c.becomesJSON() && size > smallResponseBytes {
		var rank budget.Rank
		copies, rank = c.budget.weight(budget.Responses, jsonResponseCopies*size)
		if err := c.memory.Await(c.Context(), budget.Responses, rank, copies); err != nil {
			return errStreamMemory
		}
	}
	c.pin(events)
	return sendMessage(c.SendMsg, m, func() {
		c.unpin(events)
		c.memory.Give(budget.Responses, copies)
	})
}

func (c *call) becomesJSON() bool {
	_, json := c.local.(jsonAddr)
	return json
}

// sendMessage calls freed when gRPC has written or discarded a message, which it learns from
// an empty buffer at the message's end. gRPC may skip that when it closes the stream.
func sendMessage(send func(any) error, m *message, freed func()) error {
	end := mem.NewBuffer(&noBytes, onFree(freed))
	defer end.Free()
	return send(&message{append(slices.Clip(m.data), end)})
}

// noBytes has a capacity for which gRPC counts references.
var noBytes = make([]byte, 0, 2<<10)

// onFree is the pool of one buffer.
type onFree func()

func (onFree) Get(size int) *[]byte { return new(make([]byte, size)) }
func (f onFree) Put(*[]byte)        { f() }
