// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// testNetwork connects members in one process. Each direction between two
// members can be cut: messages in it are lost then, and their senders wait
// until their timeout or until the link is restored.
type testNetwork struct {
	mu            sync.Mutex
	endpoints     map[string]*endpoint
	cut           map[[2]uint64]bool
	changed       chan struct{} // closed and replaced when a link changes
	conns         map[*testConn]bool
	failWriteIn   int // the number of the checkpoint write that fails; 0: none
	responseLimit int // larger responses are lost; 0: no limit

	slots <-chan time.Time // if set, each slotBytes of a write take one; set before the first start
}

func newTestNetwork() *testNetwork {
	return &testNetwork{endpoints: map[string]*endpoint{}, cut: map[[2]uint64]bool{}, changed: make(chan struct{}), conns: map[*testConn]bool{}}
}

// endpoint is a running member in the network.
type endpoint struct {
	network  *testNetwork
	member   uint64
	address  string
	incoming chan net.Conn
	closed   chan struct{}
	once     sync.Once

	mu   sync.Mutex
	node *Node // nil until it is open
}

func (w *testNetwork) listen(member uint64, address string) *endpoint {
	h := &endpoint{network: w, member: member, address: address, incoming: make(chan net.Conn), closed: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endpoints[address] = h
	return h
}

func (h *endpoint) serve(n *Node) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.node = n
}

// setCut cuts or restores the link from one member to another.
func (w *testNetwork) setCut(from, to uint64, cut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut[[2]uint64{from, to}] = cut
	close(w.changed)
	w.changed = make(chan struct{})
	for x := range w.conns {
		if !cut && x.hasLost() { // a stream that lost data cannot continue
			delete(w.conns, x)
			_ = x.Conn.Close() // both ends get an error
		}
	}
}

// isolate cuts a member off in both directions, or connects it again.
func (w *testNetwork) isolate(member uint64, others []uint64, cut bool) {
	for _, other := range others {
		if other != member {
			w.setCut(member, other, cut)
			w.setCut(other, member, cut)
		}
	}
}

func (w *testNetwork) isCut(from, to uint64) (bool, <-chan struct{}) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cut[[2]uint64{from, to}], w.changed
}

// find returns the endpoint at an address, if it can be reached.
func (w *testNetwork) find(from, member uint64, address string) (*endpoint, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	h := w.endpoints[address]
	switch {
	case h == nil:
		return nil, fmt.Errorf("%w: nobody at %s", ErrUnreachable, address)
	case member != 0 && h.member != member:
		return nil, fmt.Errorf("%w: %s is member %d", ErrUnreachable, address, h.member)
	case w.cut[[2]uint64{from, h.member}]:
		return nil, fmt.Errorf("%w: cut", ErrUnreachable)
	}
	return h, nil
}

func (h *endpoint) Dial(ctx context.Context, member uint64, address string) (net.Conn, error) {
	to, err := h.network.find(h.member, member, address)
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	w := h.network
	a, b := &testConn{Conn: near, network: w, from: h.member, to: to.member}, &testConn{Conn: far, network: w, from: to.member, to: h.member}
	select {
	case to.incoming <- b:
	case <-to.closed:
		return nil, ErrUnreachable
	case <-h.closed:
		return nil, net.ErrClosed
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.conns[a], w.conns[b] = true, true
	return a, nil
}

func (h *endpoint) Accept() (net.Conn, error) {
	select {
	case c := <-h.incoming:
		return c, nil
	case <-h.closed:
		return nil, net.ErrClosed
	}
}

// Call loses the request or the response if the link is cut at that moment.
func (h *endpoint) Call(ctx context.Context, member uint64, address string, request []byte) ([]byte, error) {
	to, err := h.network.find(h.member, member, address)
	if err != nil {
		return nil, err
	}
	to.mu.Lock()
	node := to.node
	to.mu.Unlock()
	if node == nil {
		return nil, ErrUnreachable
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	asked, end := context.WithCancel(ctx)
	defer end()
	go func() {
		select {
		case <-to.closed:
			end() // its response still arrives
		case <-h.closed:
			cancel()
		case <-ctx.Done():
		}
	}()
	type outcome struct {
		response []byte
		err      error
	}
	responded := make(chan outcome, 1)
	go func() { // so that the caller does not wait for a member that hangs
		response, err := node.HandleCall(asked, h.member, request)
		responded <- outcome{response, err}
	}()
	var out outcome
	select {
	case out = <-responded:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if out.err != nil {
		return nil, out.err
	}
	if limit := h.network.responseLimit; limit > 0 && len(out.response) > limit {
		return nil, fmt.Errorf("reply of %d bytes", len(out.response))
	}
	for {
		cut, changed := h.network.isCut(to.member, h.member)
		if !cut {
			return out.response, ctx.Err()
		}
		select {
		case <-changed:
			return nil, errors.New("answer lost")
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// SendCheckpoint fails when the link is cut.
func (h *endpoint) SendCheckpoint(ctx context.Context, member uint64, address string, state io.WriterTo) error {
	to, err := h.network.find(h.member, member, address)
	if err != nil {
		return err
	}
	to.mu.Lock()
	node := to.node
	to.mu.Unlock()
	if node == nil {
		return ErrUnreachable
	}
	r, w := io.Pipe()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		select {
		case <-to.closed:
		case <-h.closed:
		case <-ctx.Done():
		}
		_ = w.CloseWithError(net.ErrClosed)
		_ = r.CloseWithError(net.ErrClosed)
	}()
	received := make(chan error, 1)
	go func() {
		err := node.ReceiveCheckpoint(ctx, h.member, r)
		_ = r.CloseWithError(err) // ends the writer
		received <- err
	}()
	_, err = state.WriteTo(checkpointLink{w, h.network, h.member, to.member})
	if err == nil {
		err = w.Close()
	} else {
		_ = w.CloseWithError(err)
	}
	if came := <-received; came != nil {
		return came
	}
	return err
}

// checkpointLink passes on a checkpoint until the link is cut.
type checkpointLink struct {
	to       io.Writer
	network  *testNetwork
	from, at uint64
}

func (c checkpointLink) Write(b []byte) (int, error) {
	if cut, _ := c.network.isCut(c.from, c.at); cut || c.network.writeFails() {
		return 0, errors.New("torn")
	}
	return c.network.write(c.to, b)
}

const slotBytes = 16 << 10

// write limits the bandwidth.
func (w *testNetwork) write(to io.Writer, b []byte) (written int, _ error) {
	for w.slots != nil && len(b)-written >= slotBytes {
		<-w.slots
		n, err := to.Write(b[written : written+slotBytes])
		written += n
		if err != nil {
			return written, err
		}
	}
	n, err := to.Write(b[written:])
	return written + n, err
}

// writeFails says whether the current write of a checkpoint must fail.
func (w *testNetwork) writeFails() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failWriteIn == 0 {
		return false
	}
	w.failWriteIn--
	return w.failWriteIn == 0
}

func (h *endpoint) Close() error {
	h.once.Do(func() {
		close(h.closed)
		h.network.mu.Lock()
		defer h.network.mu.Unlock()
		if h.network.endpoints[h.address] == h {
			delete(h.network.endpoints, h.address)
		}
	})
	return nil
}

// testConn is one end of a stream. Data written while the link is cut is lost,
// and so is everything after it.
type testConn struct {
	net.Conn
	network  *testNetwork
	from, to uint64

	mu    sync.Mutex
	lossy bool
}

func (x *testConn) hasLost() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.lossy
}

func (x *testConn) Write(p []byte) (int, error) {
	cut, _ := x.network.isCut(x.from, x.to)
	x.mu.Lock()
	x.lossy = x.lossy || cut
	lost := x.lossy
	x.mu.Unlock()
	if lost {
		return len(p), nil
	}
	n, err := x.network.write(x.Conn, p)
	if errors.Is(err, io.ErrClosedPipe) {
		err = net.ErrClosed
	}
	return n, err
}

func (x *testConn) Close() error {
	x.network.mu.Lock()
	delete(x.network.conns, x)
	x.network.mu.Unlock()
	return x.Conn.Close()
}

// testElectionTimeout is long enough that other tests on a machine with two
// cores do not cause elections.
const testElectionTimeout = 250 * time.Millisecond
