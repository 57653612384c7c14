// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"math"
	"net"
	"sync"

	"golang.org/x/net/http2"
)

// Drainable is the server's side of an HTTP/2 connection, whose client can be sent to
// another connection. Neither grpc-go nor net/http can do that for a single one.
type Drainable struct {
	net.Conn

	mu      sync.Mutex // held by each write; guards the fields below
	out     position
	between bool // the last write has ended where another frame may follow
	pending bool // GoAway waits for such a place
}

func (d *Drainable) Write(b []byte) (int, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := &d.out
	for rest := b; len(rest) > 0; {
		n := min(p.payload, len(rest))
		p.payload -= n
		if n == 0 {
			n, _ = p.addHeader(rest)
		}
		rest = rest[n:]
		continues := (p.is(http2.FrameHeaders) || p.is(http2.FrameContinuation)) && !p.has(http2.FlagHeadersEndHeaders)
		d.between = p.payload == 0 && p.headerBytes == 0 && !continues
	}
	n, err := d.Conn.Write(b)
	if err == nil {
		d.sendPendingLocked()
	}
	return n, err
}

// GoAway tells the client to finish its streams, and to open no more. It blocks like Write.
func (d *Drainable) GoAway() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.pending = true
	d.sendPendingLocked()
}

func (d *Drainable) sendPendingLocked() {
	if d.pending && d.between {
		d.pending = false
		_ = http2.NewFramer(d.Conn, nil).WriteGoAway(math.MaxInt32, http2.ErrCodeNo, nil) // the server's next write fails, too
	}
}
