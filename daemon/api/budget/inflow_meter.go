// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"encoding/binary"
	"io"
	"sync"

	"golang.org/x/net/http2"
)

// This file counts what gRPC buffers before a handler sees it. gRPC limits a message,
// the window of a stream and the number of streams, but their product is gigabytes, and none
// of its hooks sees a message before all of it has arrived. So a [Meter] follows the HTTP/2
// frames of a connection, and a [Call] reserves memory for those of one stream:
//
//	headers ──────── DATA ───────── handler ── response ── trailers or reset
//	   │ no room: refused  │ no room: the handler refuses the call,   └ all is released
//	                         or the connection is closed
//
// The invariant: a meter changes no byte and validates nothing; it only delays reads.
// gRPC closes a connection that violates the protocol.
//
// Neighbours: api's admission and the agent's proxy wrap their connections.

// Stream is told about the frames of one HTTP/2 stream.
type Stream interface {
	// Data gets the next bytes of the stream's messages, before gRPC does. The connection
	// waits for it, and is closed after an error. At a server it is also called without bytes,
	// if the client closes its side with a frame that has none.
	Data([]byte) error
	// End is called once, when gRPC has nothing left of the stream.
	End()
}

// Meter follows the frames of one connection.
type Meter struct {
	from   io.Reader
	in     position // only gRPC's reader uses it
	opened uint32   // the stream of the last HEADERS frame that was read
	bare   bool     // that frame has closed the sender's side
	out    position // only gRPC's writer uses it
	server bool

	mu      sync.Mutex        // guards the fields below
	streams map[uint32]Stream // nil after Close
	writing bool              // between Sent and Written
	resets  []uint32          // that were read meanwhile
	refused int               // streams that were opened and not added since the last Written
	written sync.Cond         // signaled by Written
}

// maxRefused limits the refusals that gRPC queues behind a blocked write. They have no [Call], and
// gRPC's own limit permits about 8 MB of them for each connection. One write sends more than this
// many, so the queue does not grow for a slow client either.
const maxRefused = 100

// NewServerMeter returns the meter of a connection from a client. gRPC must read from the meter
// instead of from r, which should be buffered.
func NewServerMeter(r io.Reader) *Meter {
	m := NewClientMeter(r)
	m.written.L = &m.mu
	m.server, m.in.payload = true, len(http2.ClientPreface)
	m.in.padding, m.out.payload = m.in.payload, 0
	return m
}

// NewClientMeter is NewServer for a connection to a server.
func NewClientMeter(r io.Reader) *Meter {
	return &Meter{from: r, streams: make(map[uint32]Stream), out: position{payload: len(http2.ClientPreface)}}
}

// position is a place in a sequence of frames.
//
//	frame:  length (3) ─ type (1) ─ flags (1) ─ stream (4) ─ payload
//	DATA:   [padding length (1)] ─ a part of the stream's messages ─ [padding]
type position struct {
	header      [9]byte
	headerBytes int // of the next frame
	payload     int // bytes of the current frame that are missing
	padding     int // the end of payload that is no data; -1 until its length is read
}

// addHeader takes bytes of a header from b, and reports whether they complete it.
func (p *position) addHeader(b []byte) (n int, complete bool) {
	n = copy(p.header[p.headerBytes:], b)
	p.headerBytes += n
	if p.headerBytes < len(p.header) {
		return n, false
	}
	p.headerBytes, p.payload = 0, int(binary.BigEndian.Uint32(p.header[:])>>8)
	return n, true
}

func (p *position) is(t http2.FrameType) bool { return http2.FrameType(p.header[3]) == t }
func (p *position) has(f http2.Flags) bool    { return http2.Flags(p.header[4]).Has(f) }
func (p *position) stream() uint32            { return binary.BigEndian.Uint32(p.header[5:]) &^ (1 << 31) }

// Read returns at most the rest of a frame's header or payload. So however gRPC buffers, it
// has handled one frame before the meter sees the next.
func (m *Meter) Read(b []byte) (int, error) {
	p := &m.in
	if p.payload == 0 {
		n, err := m.from.Read(b[:min(len(b), len(p.header)-p.headerBytes)])
		if _, complete := p.addHeader(b[:n]); complete {
			m.beginFrame()
		}
		return n, err
	}
	n, err := m.from.Read(b[:min(len(b), p.payload)])
	data := b[:n]
	if p.padding < 0 && n > 0 {
		p.padding, data = int(data[0]), data[1:]
	}
	p.payload -= n
	data = data[:max(len(data)-max(p.padding-p.payload, 0), 0)]
	if len(data) > 0 {
		if s := m.find(p.stream()); s != nil { // or gRPC discards them
			if err := s.Data(data); err != nil {
				return 0, err
			}
		}
	}
	return n, err
}

func (m *Meter) beginFrame() {
	p := &m.in
	p.padding = p.payload
	switch {
	case p.is(http2.FrameData) && p.has(http2.FlagDataPadded):
		p.padding = -1
	case p.is(http2.FrameData):
		p.padding = 0
		if m.server && p.payload == 0 && p.has(http2.FlagDataEndStream) {
			if s := m.find(p.stream()); s != nil {
				_ = s.Data(nil) // no bytes always fit
			}
		}
	case p.is(http2.FrameHeaders):
		m.opened, m.bare = p.stream(), p.has(http2.FlagHeadersEndStream)
		if m.server {
			m.open()
		}
	case p.is(http2.FrameRSTStream):
		m.reset(p.stream())
	}
}

// open counts a new stream as refused until it is added. It waits only for a write in flight, which
// returns when the connection is closed, and so does not depend on what gRPC does with a stream.
func (m *Meter) open() {
	m.mu.Lock()
	defer m.mu.Unlock()
	for m.writing && m.refused >= maxRefused {
		m.written.Wait()
	}
	m.refused++
}

// reset ends a stream that the peer has canceled. It is gRPC's writer that drops the stream's
// unsent messages, so they stay for as long as a write is blocked.
func (m *Meter) reset(id uint32) {
	m.mu.Lock()
	later := m.writing && m.streams[id] != nil
	if later {
		m.resets = append(m.resets, id)
	}
	m.mu.Unlock()
	if !later {
		m.End(id)
	}
}

// Sent follows the next bytes that gRPC writes, and ends the streams whose resets or
// trailers are among them. The caller calls Written when the write has returned.
func (m *Meter) Sent(b []byte) {
	m.mu.Lock()
	m.writing = true
	m.mu.Unlock()
	for p := &m.out; len(b) > 0; {
		if p.payload > 0 {
			n := min(p.payload, len(b))
			p.payload, b = p.payload-n, b[n:]
			continue
		}
		n, complete := p.addHeader(b)
		b = b[n:]
		if complete && (p.is(http2.FrameRSTStream) || m.server && p.is(http2.FrameHeaders) && p.has(http2.FlagHeadersEndStream)) {
			m.End(p.stream())
		}
	}
}

// Written ends the streams that the peer has canceled since Sent.
func (m *Meter) Written() {
	m.mu.Lock()
	resets := m.resets
	m.writing, m.resets, m.refused = false, nil, 0
	m.written.Signal()
	m.mu.Unlock()
	for _, id := range resets {
		m.End(id)
	}
}

// Add follows the stream whose headers gRPC has just read, and returns its ID. It must be
// called from gRPC's reader, as a tap handle is, and the InHeader event of a client. If the
// meter is closed, the stream ends at once.
func (m *Meter) Add(s Stream) (id uint32) {
	m.mu.Lock()
	m.refused = max(m.refused-1, 0)
	open := m.streams != nil
	if open {
		m.streams[m.opened] = s
	}
	m.mu.Unlock()
	if !open {
		s.End()
	} else if m.server && m.bare {
		_ = s.Data(nil) // as in beginFrame
	}
	return m.opened
}

func (m *Meter) find(id uint32) Stream {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.streams[id]
}

// End ends a stream, unless it has ended.
func (m *Meter) End(id uint32) {
	m.mu.Lock()
	s := m.streams[id]
	delete(m.streams, id)
	m.mu.Unlock()
	if s != nil {
		s.End()
	}
}

// Close ends all streams. It may be called more than once.
func (m *Meter) Close() {
	m.mu.Lock()
	streams := m.streams
	m.streams = nil
	m.mu.Unlock()
	for _, s := range streams {
		s.End()
	}
}
