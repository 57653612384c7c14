// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
)

const (
	// maxRequestBytes is what a member accepts with the largest max-request-bytes. The
	// member's own setting applies too.
	maxRequestBytes = 32<<20 + 512<<10
	// maxMetadataBytes limits the headers of a call.
	maxMetadataBytes = 64 << 10
	// requestWindow is how much a client may send on a stream ahead of the handler.
	requestWindow = 64 << 10

	messagePrefixBytes = 5 // of gRPC's framing

	// refusalTimeout is how long a refused call may take to end before its connection is
	// closed. It cannot end while its client reads no responses.
	refusalTimeout = 5 * time.Second
)

var errRefusalIgnored = errors.New("proxy: the client sends requests but reads no responses")

// call is a client's RPC with its memory.
type call struct {
	grpc.ServerStream          // set by the handler
	memory            *account // closed when the call ends
	connection        *account // for responses, which gRPC may hold for longer
	pipelined         int      // how many bytes of small requests may wait for the handler

	ended    <-chan struct{}
	refused  context.Context // done if a request does not fit; the handler then returns the cause
	refuse   context.CancelCauseFunc
	unread   atomic.Int64 // bytes that were charged, and are in no received message
	complete atomic.Bool  // all requests were charged
}

func newCall(ctx context.Context, connection *account) *call {
	c := &call{memory: connection.open(connection.quarters), connection: connection, ended: ctx.Done()}
	c.refused, c.refuse = context.WithCancelCause(context.Background())
	return c
}

// charge returns when the call may have more bytes of requests, or has ended so that gRPC
// discards them.
func (c *call) charge(size int, last bool) error {
	if size == 0 || c.memory.take(messageClass(int(c.unread.Load())+size-c.pipelined), size) {
		c.unread.Add(int64(size))
		c.complete.Store(last)
		return nil
	}
	c.refuse(errMessageMemory)
	select {
	case <-c.ended:
		return nil
	case <-time.After(refusalTimeout):
		return errRefusalIgnored
	}
}

// receive returns the next request and its charge, which lasts until release or the end of
// the call.
func (c *call) receive() (m *message, charge int, err error) {
	m = new(message)
	if err := c.RecvMsg(m); err != nil {
		return nil, 0, err
	}
	charge = m.data.Len() + messagePrefixBytes
	// With compression or padding, a message has another size than its frames. Flow
	// control lets at most a window follow it.
	left := int(c.unread.Add(-int64(charge)))
	correction := min(max(left, 0), requestWindow) - left
	c.unread.Add(int64(correction))
	if correction < 0 {
		c.release(-correction)
	} else if correction > 0 && !c.memory.take(messageClass(charge), correction) {
		m.free()
		return nil, 0, errMessageMemory
	}
	return m, charge, nil
}

func (c *call) release(charge int) { c.memory.giveRequest(charge) }

// park moves the request of a unary call from the messages pool to the waiting pool.
func (c *call) park(request *message) bool {
	c.release(math.MaxInt)
	return c.memory.take(forWaiting, request.data.Len())
}

// receiveOnly returns the request of a unary call. Only the end of the handler interrupts
// gRPC's wait for the rest of a message, so another goroutine waits.
func (p *Proxy) receiveOnly(c *call) (*message, error) {
	if c.complete.Load() {
		m, _, err := c.receive()
		return m, err
	}
	var m *message
	received := make(chan error, 1)
	p.group.Go(func() {
		var err error
		m, _, err = c.receive()
		received <- err
	})
	select {
	case err := <-received:
		return m, err
	case <-c.refused.Done():
		return nil, context.Cause(c.refused)
	}
}

// send sends a response, or fails with errMessageMemory.
func (c *call) send(m *message) error {
	size := responseBytes(m)
	if !c.connection.take(messageClass(size), size) {
		return errMessageMemory
	}
	return c.sendCharged(m)
}

func responseBytes(m *message) int { return m.data.Len() + messageOverheadBytes }

// sendCharged sends a response whose responseBytes were charged to the connection.
func (c *call) sendCharged(m *message) error {
	size := responseBytes(m)
	return c.sendThen(m, func() { c.connection.give(messageClass(size), size) })
}

// sendStreamed sends a response of a forwarded stream when it fits, whatever its size. It
// fails with errStreamMemory if the waiting pool is full too.
func (c *call) sendStreamed(ctx context.Context, m *message) error {
	class, weight := streamClass(responseBytes(m)), c.connection.weight(responseBytes(m))
	switch {
	case !c.connection.mustQueue(responseBytes(m)) && c.connection.take(class, weight):
	case c.memory.take(forWaiting, weight):
		err := c.connection.await(ctx, class, weight)
		c.memory.give(forWaiting, weight)
		if err != nil {
			return resumable(err)
		}
	case !c.connection.take(class, weight): // overtaking is better than closing the stream
		return errStreamMemory
	}
	return c.sendThen(m, func() { c.connection.give(class, weight) })
}

// resumable replaces the refusal of a response by an error after which clients resume
// their watches.
func resumable(err error) error {
	if errors.Is(err, errMessageMemory) {
		return errStreamMemory
	}
	return err
}

// sendEvents sends a message that shares the bytes of admitted events.
func (c *call) sendEvents(m *message, events *watchResponse) error {
	c.connection.pin(events)
	c.connection.force(forEvents, messageOverheadBytes)
	return c.sendThen(m, func() {
		c.connection.unpin(events)
		c.connection.give(forEvents, messageOverheadBytes)
	})
}

// sendThen is sendMessage to the client. gRPC does not free a message that it queues behind
// the reset of its stream, but it cancels the call before it queues a reset.
func (c *call) sendThen(m *message, freed func()) error {
	freed = sync.OnceFunc(freed)
	err := sendMessage(c.SendMsg, m, freed)
	select {
	case <-c.ended:
		freed()
	default:
	}
	return err
}

// sendMessage calls freed when gRPC has written or discarded a message, which it learns from
// an empty buffer at the message's end.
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
