// SPDX-License-Identifier: Apache-2.0

package admission

import "encoding/binary"

// A connection follows the HTTP/2 frames that gRPC reads and writes, for its table of
// calls. It does not validate: gRPC closes a connection that violates the protocol.
//
//	frame:    length (3) ─ type (1) ─ flags (1) ─ stream (4) ─ payload
//	DATA:     [padding length (1)] ─ a part of the stream's messages ─ [padding]
const (
	clientPrefaceBytes = 24
	frameHeaderBytes   = 9
	frameTypeData      = 0
	frameTypeHeaders   = 1
	frameTypeReset     = 3
	frameFlagEndStream = 0x1
	frameFlagPadded    = 0x8
)

// refusedMessage replaces the beginning of a request that there is no room for. gRPC
// has no other way to refuse a request before it has buffered all of it. The one
// byte is invalid protobuf, so the request cannot be mistaken for another.
const (
	refusedRequest = "\x07"
	refusedMessage = "\x00\x00\x00\x00\x01" + refusedRequest
)

// IsRefused reports whether an encoded request is the one that stands for a refused one.
func IsRefused(encoded []byte) bool { return string(encoded) == refusedRequest }

// frameScanner is the position in what a client sends.
type frameScanner struct {
	preface     int // bytes of it that were read
	header      [frameHeaderBytes]byte
	headerBytes int
	payload     int // bytes of the current frame that are missing
	padding     int // the end of payload; -1 until its length is read
}

func (s *frameScanner) stream() uint32 { return frameStream(&s.header) }

func frameStream(header *[frameHeaderBytes]byte) uint32 {
	return binary.BigEndian.Uint32(header[5:]) &^ (1 << 31)
}

// scan follows the next bytes of the connection, and may change them.
func (t *callTable) scan(b []byte, maxMessageBytes int64) {
	s := &t.frames
	n := min(clientPrefaceBytes-s.preface, len(b))
	s.preface += n
	for b = b[n:]; len(b) > 0; b = b[n:] {
		switch {
		case s.headerBytes < len(s.header):
			n = copy(s.header[s.headerBytes:], b)
			if s.headerBytes += n; s.headerBytes < len(s.header) {
				return
			}
			t.beginFrame()
		case s.padding < 0:
			n, s.padding = 1, int(b[0])
			s.payload--
		default:
			n = min(len(b), s.payload)
			if data := min(n, s.payload-s.padding); data > 0 {
				t.scanData(b[:data], maxMessageBytes)
			}
			s.payload -= n
		}
		if s.payload == 0 {
			s.headerBytes = 0
		}
	}
}

func (t *callTable) beginFrame() {
	s := &t.frames
	s.payload = int(binary.BigEndian.Uint32(s.header[:]) >> 8)
	switch {
	case s.header[3] != frameTypeData:
		s.padding = s.payload
	case s.header[4]&frameFlagPadded != 0:
		s.padding = -1
	default:
		s.padding = 0
	}
	if s.header[3] == frameTypeReset {
		t.end(s.stream())
	}
}

// scanData follows the next bytes of a stream, which may span several messages.
func (t *callTable) scanData(b []byte, maxMessageBytes int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.calls[t.frames.stream()]
	if c == nil {
		return // gRPC discards them
	}
	// Generated handlers may keep their requests, so these stay counted up to what flow
	// control allows. Other streams may have that much in each of the scanner's batches.
	most := RequestWindow + maxMessageBytes
	if c.kind == streamCall {
		most *= 2
	}
	c.addUnreadLocked(min(int64(len(b)), most-c.unread))
	c.messages.scan(b, func(length int64, start []byte) {
		if !c.announceLocked(length, maxMessageBytes) && len(start) >= len(refusedMessage) {
			t.held.from.usage.admission.shed.count(shedRequest)
			copy(start, refusedMessage)
			c.messages.shorten(length - int64(len(refusedRequest))) // gRPC holds the rest until the call is closed
		}
	})
}

// sentFrames is the position in what gRPC sends. gRPC writes whenever its buffer is
// full, also within a frame.
type sentFrames struct {
	header      [frameHeaderBytes]byte
	headerBytes int
	payload     int // bytes of the current frame that are missing
}

// scanSent follows the next bytes that gRPC writes, and removes the calls whose
// trailers or resets are among them. gRPC writes from one goroutine at a time.
func (t *callTable) scanSent(b []byte) {
	s := &t.sent
	for len(b) > 0 {
		if s.payload > 0 {
			n := min(s.payload, len(b))
			s.payload -= n
			b = b[n:]
			continue
		}
		n := copy(s.header[s.headerBytes:], b)
		b = b[n:]
		if s.headerBytes += n; s.headerBytes < len(s.header) {
			return
		}
		s.headerBytes, s.payload = 0, int(binary.BigEndian.Uint32(s.header[:])>>8)
		if s.header[3] == frameTypeReset || s.header[3] == frameTypeHeaders && s.header[4]&frameFlagEndStream != 0 {
			t.end(frameStream(&s.header))
		}
	}
}
