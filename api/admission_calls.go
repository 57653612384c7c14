// SPDX-License-Identifier: Apache-2.0

package api

import "encoding/binary"

// gRPC buffers a request until it is complete, before any handler can refuse it, and
// clients interleave the frames of all their requests. So the connection follows
// the frames that it reads, and counts the bytes of incomplete messages. gRPC has no
// way to refuse one of them: above the quota, the connection with the most is closed.
//
//	frame:    length (3) ─ type (1) ─ flags (1) ─ stream (4) ─ payload
//	DATA:     [padding length (1)] ─ a part of the stream's messages ─ [padding]
//	message:  compressed (1) ─ length (4) ─ protobuf
const (
	clientPrefaceBytes = 24
	frameTypeData      = 0
	frameTypeReset     = 3
	frameFlagEndStream = 0x1
	frameFlagPadded    = 0x8

	// partialEntryBytes is what an incomplete message costs beside its bytes.
	partialEntryBytes = 64
)

// Read counts incomplete requests.
func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.pings == nil || c.caller.gateway { // HTTP bodies are counted by meteredBody
		return n, err
	}
	u := c.caller.usage
	before := u.frames.held
	u.frames.scan(b[:n], u.admission.maxMessageBytes.Load())
	switch grown := u.frames.held - before; {
	case grown < 0:
		u.partial.release(-grown)
	case grown > 0:
		u.partial.forceAcquire(grown)
		if excess := u.partial.shared.used.Load() - u.partial.shared.limit.Load(); excess > 0 {
			u.admission.closeLargest(excess, shedPartial, func(u *connUsage) int64 { return u.partial.held.Load() })
		}
	}
	return n, err
}

// frameScanner follows what a gRPC client sends. It does not validate: gRPC closes a
// connection that violates the protocol. Only the connection's reader uses it.
type frameScanner struct {
	held    int64 // the cost of all messages in partial
	partial map[uint32]partialMessage

	preface     int // bytes of it that were read
	header      [frameHeaderBytes]byte
	headerBytes int
	payload     int // bytes of the current frame that are missing
	padding     int // the end of payload; -1 until its length is read
	message     partialMessage
}

// partialMessage is the message that a stream is in. The zero value is between two.
type partialMessage struct {
	prefix      [5]byte
	prefixBytes int
	received    int64
	counted     int64 // its part of frameScanner.held
}

func (s *frameScanner) scan(b []byte, maxMessageBytes int64) {
	n := min(clientPrefaceBytes-s.preface, len(b))
	s.preface += n
	for b = b[n:]; len(b) > 0; b = b[n:] {
		if s.headerBytes < len(s.header) {
			n = copy(s.header[s.headerBytes:], b)
			if s.headerBytes += n; s.headerBytes < len(s.header) {
				return
			}
			s.beginFrame()
		} else {
			n = s.scanPayload(b[:min(len(b), s.payload)])
			s.payload -= n
		}
		if s.payload == 0 {
			s.endFrame(maxMessageBytes)
		}
	}
}

func (s *frameScanner) stream() uint32 { return binary.BigEndian.Uint32(s.header[5:]) &^ (1 << 31) }

func (s *frameScanner) beginFrame() {
	s.payload = int(binary.BigEndian.Uint32(s.header[:]) >> 8)
	switch {
	case s.header[3] != frameTypeData:
		s.padding = s.payload
	case s.header[4]&frameFlagPadded != 0:
		s.padding = -1
	default:
		s.padding = 0
	}
	s.message = s.partial[s.stream()]
}

// scanPayload returns how much of b it has used, at least one byte.
func (s *frameScanner) scanPayload(b []byte) int {
	if s.padding < 0 {
		s.padding = int(b[0])
		return 1
	}
	s.message.add(b[:min(len(b), max(s.payload-s.padding, 0))])
	return len(b)
}

func (s *frameScanner) endFrame(maxMessageBytes int64) {
	s.headerBytes = 0
	kind, stream := s.header[3], s.stream()
	if before, known := s.partial[stream]; known {
		s.held -= before.counted
		delete(s.partial, stream)
	}
	ended := kind == frameTypeReset || kind == frameTypeData && s.header[4]&frameFlagEndStream != 0
	if ended || s.message.prefixBytes == 0 {
		return
	}
	s.message.counted = partialEntryBytes
	if s.message.length() <= maxMessageBytes { // gRPC discards a longer one, and its client may never end it
		s.message.counted += s.message.received
	}
	if s.partial == nil {
		s.partial = make(map[uint32]partialMessage)
	}
	s.partial[stream] = s.message
	s.held += s.message.counted
}

func (m *partialMessage) length() int64 { return int64(binary.BigEndian.Uint32(m.prefix[1:])) }

// add follows the next bytes of the stream, which may span several messages.
func (m *partialMessage) add(b []byte) {
	for len(b) > 0 {
		n := copy(m.prefix[m.prefixBytes:], b)
		if m.prefixBytes += n; m.prefixBytes < len(m.prefix) {
			return
		}
		body := min(int64(len(b)-n), m.length()-m.received)
		if m.received += body; m.received == m.length() {
			*m = partialMessage{}
		}
		b = b[int64(n)+body:]
	}
}
