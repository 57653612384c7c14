// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"
)

const (
	// FreeBytes of unread requests, and as many of a response, are a part of a call's fixed
	// cost. So most calls use the budget only when they begin and end.
	FreeBytes = 2 << 10

	// A connection stops reading while a call has no room, and is closed after stallTimeout.
	stallTimeout, retryInterval = 5 * time.Second, 10 * time.Millisecond
)

var (
	// ErrNoRoom is the error of Receive for a request that does not fit.
	ErrNoRoom = errors.New("budget: no memory for the request")
	// ErrStalled closes a connection.
	ErrStalled = errors.New("budget: the client sends requests that cannot be handled or refused")
)

// Call is the context of a call at a server. It holds the call's part of the pool of
// requests. Its methods may be called concurrently. All but those of [Stream] may be called
// on nil, which stands for a call that no meter follows.
type Call struct {
	context.Context
	// OnRefusal may be set before the call is added to a meter. It is called when a frame finds
	// no room. If it makes the handler return, the connection need not wait or be closed.
	OnRefusal func()

	conn *Account
	rank Rank // of the fixed cost, and of a backlog that is not large

	mu       sync.Mutex // guards the fields below
	messages Messages
	unread   int64
	fixed    int64         // the bytes that it holds besides those of unread
	session  *Account      // closed at the end; may be nil
	sized    chan struct{} // closed by the first call of Data; see channelLocked
	refused  chan struct{} // closed when a frame has found no room; see channelLocked
	ended    chan struct{}
}

// BeginCall reserves the fixed cost of a call whose headers gRPC has just read, or returns nil.
// The caller adds the call to the connection's meter.
func BeginCall(ctx context.Context, conn *Account, r Rank, bytes int64) *Call {
	if !conn.Take(Requests, r, bytes) {
		return nil
	}
	return &Call{Context: ctx, conn: conn, rank: r, fixed: bytes}
}

// MetadataBytes returns the memory of a call's decoded headers.
func MetadataBytes(md metadata.MD) (bytes int64) {
	const fieldBytes = 64
	for name, values := range md {
		for _, value := range values {
			bytes += int64(fieldBytes + len(name) + len(value))
		}
	}
	return bytes
}

type callKey struct{}

func (c *Call) Value(key any) any {
	if key == (callKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// CallOf returns the call of a handler's context, or nil.
func CallOf(ctx context.Context) *Call {
	c, _ := ctx.Value(callKey{}).(*Call)
	return c
}

// Data returns when the bytes are reserved, or the call has ended so that gRPC discards them.
func (c *Call) Data(b []byte) error {
	ended := c.tryData(b)
	if ended == nil {
		return nil
	}
	if c.OnRefusal != nil {
		c.OnRefusal()
	}
	for deadline := time.Now().Add(stallTimeout); ended != nil; ended = c.tryData(b) {
		if time.Now().After(deadline) {
			return ErrStalled
		}
		select {
		case <-ended:
		case <-time.After(retryInterval):
		}
	}
	return nil
}

// tryData returns nil, or else refuses the call and returns the channel of its end.
func (c *Call) tryData(b []byte) (ended <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended == closed {
		return nil
	}
	unread := c.unread + int64(len(b))
	rank := RankOf(unread)
	if c.rank == Urgent && rank < Large {
		rank = c.rank
	}
	if n := charged(unread) - charged(c.unread); n > 0 && !c.conn.Take(Requests, rank, n) {
		signalLocked(&c.refused)
		signalLocked(&c.sized)
		return channelLocked(&c.ended)
	}
	c.unread = unread
	c.messages.Scan(b)
	signalLocked(&c.sized)
	return nil
}

func charged(bytes int64) int64 { return max(bytes-FreeBytes, 0) }

// AwaitSize is Announced once the first bytes of a request have arrived. It returns zero if they
// have no room or do not tell the size, if the client sends no request, or if the call is canceled.
func (c *Call) AwaitSize() int64 {
	if c == nil {
		return 0
	}
	c.mu.Lock()
	sized := channelLocked(&c.sized)
	c.mu.Unlock()
	select {
	case <-sized:
	case <-c.Done():
	}
	return c.Announced()
}

// Receive calls receive, which waits for the call's only request. If that does not fit, it
// returns ErrNoRoom, and the handler must return without touching what receive uses. Only
// that interrupts gRPC's wait for the rest of a message.
func (c *Call) Receive(receive func() error) error {
	if c == nil {
		return receive()
	}
	c.mu.Lock()
	if c.messages.hasWhole() {
		c.mu.Unlock()
		return receive()
	}
	refused := channelLocked(&c.refused)
	c.mu.Unlock()
	received := make(chan error, 1)
	go func() { received <- receive() }()
	select {
	case err := <-received:
		return err
	case <-refused:
		return ErrNoRoom
	}
}

// Announced returns the full length of the requests that have begun to arrive.
func (c *Call) Announced() (bytes int64) {
	c.change(func() { bytes = c.messages.Announced() })
	return bytes
}

// Received records that the handler has taken a request of that size.
func (c *Call) Received(bytes int) {
	c.change(func() {
		unread := max(c.unread-c.messages.Take(bytes), 0)
		c.conn.Give(Requests, charged(c.unread)-charged(unread))
		c.unread = unread
	})
}

// Hold reserves the memory of a small response until the call ends, if it fits.
func (c *Call) Hold(bytes int) (fits bool) {
	fits = true
	if n := charged(int64(bytes)); n > 0 {
		c.change(func() {
			fits = c.conn.Take(Requests, c.rank, n)
			if fits {
				c.fixed += n
			}
		})
	}
	return fits
}

// Force is Hold for a small response that cannot be refused.
func (c *Call) Force(bytes int) {
	if n := charged(int64(bytes)); n > 0 {
		c.change(func() {
			c.conn.Overdraw(Requests, Small, n)
			c.fixed += n
		})
	}
}

// StayOpen replaces the call's fixed cost by an account of the pool of sessions. It reports
// whether it will close that account at the call's end.
func (c *Call) StayOpen(session *Account) (closes bool) {
	c.change(func() {
		c.conn.Give(Requests, c.fixed)
		c.fixed, c.session, closes = 0, session, true
	})
	return closes
}

// End releases all memory of the call.
func (c *Call) End() {
	c.change(func() {
		c.conn.Give(Requests, c.fixed+charged(c.unread))
		if c.session != nil {
			c.session.Close()
		}
		signalLocked(&c.ended)
	})
}

// change calls do with the lock held, unless the call is nil or has ended.
func (c *Call) change(do func()) {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended != closed {
		do()
	}
}

// Most calls need no channel, so one is made when somebody waits for it, and replaced by
// closed when it is signaled.
var closed = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

func channelLocked(c *chan struct{}) <-chan struct{} {
	if *c == nil {
		*c = make(chan struct{})
	}
	return *c
}

func signalLocked(c *chan struct{}) {
	if *c != nil && *c != closed {
		close(*c)
	}
	*c = closed
}
