// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/api/internal/wire"
)

// gRPC holds memory for a call before its handler runs and after it has returned.
// So each connection has a table of its calls, from their headers until a frame
// in either direction closes them:
//
//	headers ── length of the request ── request ── handler ── response ── trailers
//	   │ no room: refused  │ no room: refused
//
// Requests that no handler has received cannot be refused or freed. They have a
// quota of their own, above which the connection with the most is closed.
const (
	// callBytes is a gRPC stream and its goroutine.
	callBytes = 8 << 10
	// callStep is the unit in which a table reserves memory. The first is free, so
	// that most calls touch nothing that connections share.
	callStep = 64 << 10
	// unreadStep is that unit for unread requests.
	unreadStep = 16 << 10
	// maxUnannouncedBytes is the largest request that is not refused by its length.
	maxUnannouncedBytes = 16 << 10
)

type callTable struct {
	frames frameScanner // only the connection's reader uses it
	sent   sentFrames   // only its writer uses it

	mu       sync.Mutex // guards the fields below, and those of the calls
	calls    map[uint32]*Call
	bytes    int64    // of all calls
	reserved int64    // the part of bytes that is in held
	held     *Holding // nil before the first call
	unread   int64    // of all calls
	backlog  connQuota
	closed   bool
}

// Call is the context of a call in a table. Its methods may be called on nil,
// which stands for a call that came through net/http.
type Call struct {
	context.Context
	table *callTable
	kind  callKind

	messages  messageScanner
	bytes     int64 // includes announced and expected
	announced int64 // the length of a large request, until it is received
	expected  int64 // the size of the response, if expect was called
	unread    int64
	open      *Holding // closed when the call is closed; may be nil
	ended     bool
}

type callKind uint8

const (
	generatedCall callKind = iota // of a generated service, or of none
	unaryCall
	streamCall // its handler starts at once and calls OpenCall
)

// Methods are the RPCs whose handlers report to their [Call], by full name.
type Methods map[string]callKind

// Add adds the RPCs of a service.
func (kinds Methods) Add(service *grpc.ServiceDesc) {
	for _, m := range service.Methods {
		kinds["/"+service.ServiceName+"/"+m.MethodName] = unaryCall
	}
	for _, s := range service.Streams {
		kinds["/"+service.ServiceName+"/"+s.StreamName] = streamCall
	}
}

// trackCall adds a call to its connection's table, or refuses it. gRPC calls it in
// the connection's reader, right after the headers.
func (a *Controller) trackCall(ctx context.Context, info *tap.Info, kind callKind) (context.Context, error) {
	from, _ := connPeer(ctx) // the handler reports a refusal
	t := &from.usage.calls
	c := &Call{Context: ctx, table: t, kind: kind}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return ctx, ErrStopping // nobody receives it
	}
	if t.held == nil {
		t.held, t.calls = &Holding{quota: &a.calls, from: from}, make(map[uint32]*Call)
	}
	if kind != streamCall && !c.tryGrowLocked(int64(callBytes+metadataBytes(info.Header))) {
		return ctx, a.shed.refuse(shedRequest, errTooManyRequests)
	}
	t.calls[t.frames.stream()] = c
	return c, nil
}

type trackedCallKey struct{}

func (c *Call) Value(key any) any {
	if key == (trackedCallKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// CallOf returns the call of a handler's context, or nil.
func CallOf(ctx context.Context) *Call {
	c, _ := ctx.Value(trackedCallKey{}).(*Call)
	return c
}

// announceLocked reports whether there is room for a request of that length.
func (c *Call) announceLocked(length, maxMessageBytes int64) bool {
	if c.kind != unaryCall || c.announced > 0 || length <= maxUnannouncedBytes || length > maxMessageBytes {
		return true // gRPC refuses one that is too long
	}
	if !c.tryGrowLocked(length) {
		return false
	}
	c.announced = length
	return true
}

// Received records that the handler has taken a request of that size.
func (c *Call) Received(bytes int) {
	if c == nil {
		return
	}
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if c.ended {
		return
	}
	c.addUnreadLocked(-min(c.unread, c.messages.take(bytes)))
	c.growLocked(-c.announced)
	c.announced = 0
}

// Respond counts the response of a unary call, even if there is no room: then the
// connection's next calls are refused.
func (c *Call) Respond(response any) {
	if c == nil {
		return
	}
	var size int
	switch r := response.(type) {
	case wire.Message:
		size = cap(r)
	case wire.Buffers: // what follows the first buffer has a reservation
		size = min(cap(r[0].ReadOnlyData()), wire.MaxCopiedBytes)
	case proto.Message:
		size = proto.Size(r)
	}
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if !c.ended {
		c.growLocked(int64(size) - c.expected)
	}
}

// ExpectResponse reserves the memory of a response that can still be refused.
func (a *Controller) ExpectResponse(ctx context.Context, bytes int) error {
	if !CallOf(ctx).expect(bytes) {
		return a.shed.refuse(shedRequest, errTooManyRequests)
	}
	return nil
}

func (c *Call) expect(bytes int) bool {
	if c == nil {
		return true
	}
	c.table.mu.Lock()
	defer c.table.mu.Unlock()
	if c.ended || !c.tryGrowLocked(int64(bytes)) {
		return false
	}
	c.expected = int64(bytes)
	return true
}

// CloseAtEnd closes a stream's holding once gRPC has nothing left of the stream.
func (c *Call) CloseAtEnd(h *Holding) {
	if c != nil {
		c.table.mu.Lock()
		defer c.table.mu.Unlock()
		if !c.ended {
			c.open = h
			return
		}
	}
	h.Close()
}

func (c *Call) tryGrowLocked(n int64) bool {
	if c.growLocked(n) {
		return true
	}
	c.growLocked(-n)
	return false
}

// growLocked adds n bytes, which may be negative, and reports whether the table's
// reservation covers all its calls.
func (c *Call) growLocked(n int64) bool {
	t := c.table
	c.bytes += n
	t.bytes += n
	switch wanted := t.bytes / callStep * callStep; {
	case wanted < t.reserved:
		t.held.Shrink(t.reserved - wanted)
		t.reserved = wanted
	case wanted > t.reserved:
		if !t.held.tryGrow(wanted - t.reserved) {
			return false
		}
		t.reserved = wanted
	}
	return true
}

func (c *Call) addUnreadLocked(n int64) {
	t := c.table
	grown := ((t.unread+n)/unreadStep - t.unread/unreadStep) * unreadStep
	c.unread += n
	t.unread += n
	if grown > 0 {
		t.backlog.forceAcquire(grown)
	} else if grown < 0 {
		t.backlog.release(-grown)
	}
}

// end is called when a stream is reset or its trailers are written.
func (t *callTable) end(stream uint32) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endLocked(stream)
}

func (t *callTable) endLocked(stream uint32) {
	c := t.calls[stream]
	if c == nil {
		return
	}
	delete(t.calls, stream)
	c.ended = true
	c.growLocked(-c.bytes)
	c.addUnreadLocked(-c.unread)
	if c.open != nil {
		c.open.Close()
	}
}

// close removes all calls. Later ones are refused.
func (t *callTable) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for stream := range t.calls {
		t.endLocked(stream)
	}
	t.closed = true
	t.backlog.close()
}
