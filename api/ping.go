// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"net"
	"sync"
	"time"
)

// pingAckDelay is how long the answer to a client's ping may wait for a response.
const pingAckDelay = 50 * time.Millisecond

// maxPassingBytes may be sent while an answer waits. The client takes them for data that
// were on their way, and would enlarge its window if they came near its first 64 KiB.
const maxPassingBytes = 16 << 10

// maxJoinedResponse is the size up to which copying a response costs less than a
// second write.
const maxJoinedResponse = 8 << 10

// pingAckFrame begins the HTTP/2 frame that answers a ping; eight bytes of the
// client's follow.
var pingAckFrame = []byte{0, 0, 8, pingType, 1, 0, 0, 0, 0}

type pingAck [frameHeaderBytes + 8]byte

// pingAcks delays the answers to pings. A client of grpc-go sends a ping after each
// response, unless one is unanswered, to learn whether its window limits the bandwidth.
// With a request at a time, these pings and their answers would be half of what both
// sides read and write.
//
// So an answer lets small responses pass for half of pingAckDelay, and then travels with
// the next one.
type pingAcks struct {
	to   net.Conn
	turn chan struct{} // has room for whoever writes, so that an answer stays out of a frame that takes several writes

	sent   frameEnd
	sentAt time.Time
	ack    pingAck
	held   bool // ack is not sent yet, and what was sent ends with a whole frame
	heldAt time.Time
	passed int         // bytes that were sent since
	timer  *time.Timer // sends it if no response comes
}

func newPingAcks(to net.Conn) *pingAcks { return &pingAcks{to: to, turn: make(chan struct{}, 1)} }

// write writes b. It may hold an answer to a ping with which b begins.
func (p *pingAcks) write(b []byte) (int, error) {
	p.turn <- struct{}{}
	defer func() { <-p.turn }()
	beginsWithAck := p.sent.reached() && len(b) >= len(p.ack) && bytes.HasPrefix(b, pingAckFrame)
	if !beginsWithAck || p.held || len(b) > len(p.ack) && !p.expectsMore(b) {
		return p.writeFrames(b)
	}
	p.hold(pingAck(b))
	if len(b) == len(p.ack) {
		return len(b), nil
	}
	n, err := p.writeFrames(b[len(p.ack):])
	return len(p.ack) + n, err
}

// expectsMore reports whether another response will probably follow b soon enough to take
// an answer along. Otherwise holding it would cost a write.
func (p *pingAcks) expectsMore(b []byte) bool {
	return len(b) <= maxJoinedResponse && time.Since(p.sentAt) < pingAckDelay/2
}

// writeFrames writes b, behind the held answer if that can wait no longer.
func (p *pingAcks) writeFrames(b []byte) (int, error) {
	hasPing := p.sent.follow(b)
	p.sentAt = time.Now()
	if !p.held {
		return p.to.Write(b)
	}
	p.passed += len(b)
	if !hasPing && p.sent.reached() && p.passed <= maxPassingBytes && p.sentAt.Sub(p.heldAt) < pingAckDelay/2 {
		return p.to.Write(b)
	}
	if len(b) > maxJoinedResponse {
		if err := p.writeHeld(); err != nil {
			return 0, err
		}
		return p.to.Write(b)
	}
	p.held = false
	joined := joinedResponses.Get().(*[]byte)
	defer joinedResponses.Put(joined)
	*joined = append(append((*joined)[:0], p.ack[:]...), b...)
	n, err := p.to.Write(*joined)
	return max(0, n-len(p.ack)), err
}

var joinedResponses = sync.Pool{New: func() any { return new([]byte) }}

func (p *pingAcks) hold(ack pingAck) {
	p.ack, p.held, p.heldAt, p.passed = ack, true, time.Now(), 0
	if p.timer != nil {
		p.timer.Reset(pingAckDelay)
		return
	}
	p.timer = time.AfterFunc(pingAckDelay, func() {
		p.turn <- struct{}{}
		defer func() { <-p.turn }()
		_ = p.writeHeld() // the next response gets the error, too
	})
}

func (p *pingAcks) writeHeld() error {
	if !p.held {
		return nil
	}
	p.held = false
	_, err := p.to.Write(p.ack[:])
	return err
}

const (
	frameHeaderBytes = 9
	pingType         = 6
)

// frameEnd finds the ends of HTTP/2 frames in what is written. gRPC writes whenever its
// buffer is full, also within a frame.
type frameEnd struct {
	header  [frameHeaderBytes]byte
	known   int // bytes of header that were written
	payload int // bytes that are still to come

	onStreamEnd func(stream uint32) // called for trailers and resets; may be nil
}

// follow notes that b is written, and reports whether it has a ping or an answer to one.
func (e *frameEnd) follow(b []byte) (hasPing bool) {
	for len(b) > 0 {
		if e.payload > 0 {
			n := min(e.payload, len(b))
			e.payload -= n
			b = b[n:]
			continue
		}
		n := copy(e.header[e.known:], b)
		e.known += n
		b = b[n:]
		if e.known == len(e.header) {
			e.known, e.payload = 0, int(e.header[0])<<16|int(e.header[1])<<8|int(e.header[2])
			hasPing = hasPing || e.header[3] == pingType
			ends := e.header[3] == frameTypeReset || e.header[3] == frameTypeHeaders && e.header[4]&frameFlagEndStream != 0
			if ends && e.onStreamEnd != nil {
				e.onStreamEnd(frameStream(&e.header))
			}
		}
	}
	return hasPing
}

func (e *frameEnd) reached() bool { return e.known == 0 && e.payload == 0 }
