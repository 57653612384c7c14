// SPDX-License-Identifier: Apache-2.0

package budget

import "encoding/binary"

// MessagePrefixBytes is the size of what precedes each message.
const MessagePrefixBytes = 5

// Messages follows the gRPC messages that arrive on one stream.
//
//	message:  compressed (1) ─ length (4) ─ protobuf
//
// Requests are counted as they arrive, and released when the handler takes them. It
// sees only their decompressed size, which may be smaller or larger. A list of their
// lengths would be memory that nothing counts. So they are summed in two batches,
// and a batch with compression is released when all of it is taken.
type Messages struct {
	prefix      [MessagePrefixBytes]byte
	prefixBytes int
	missing     int64 // bytes of the current message

	taking, arriving messageBatch
}

// messageBatch is a run of consecutive messages that the handler has not taken.
type messageBatch struct {
	count, bytes int64
	compressed   bool // at least one is
}

// Scan follows the next bytes, which may span several messages.
func (m *Messages) Scan(b []byte) {
	for len(b) > 0 {
		n := copy(m.prefix[m.prefixBytes:], b)
		m.prefixBytes += n
		if m.prefixBytes < len(m.prefix) {
			return
		}
		if n > 0 {
			m.missing = int64(binary.BigEndian.Uint32(m.prefix[1:]))
			m.arriving.count++
			m.arriving.bytes += MessagePrefixBytes + m.missing
			m.arriving.compressed = m.arriving.compressed || m.prefix[0] != 0
		}
		body := min(int64(len(b)-n), m.missing)
		m.missing -= body
		if m.missing == 0 {
			m.prefixBytes = 0
		}
		b = b[int64(n)+body:]
	}
}

// Announced returns the full length of the messages that have begun to arrive and are not taken.
func (m *Messages) Announced() int64 { return m.taking.bytes + m.arriving.bytes }

// hasWhole reports whether all of the next message has arrived.
func (m *Messages) hasWhole() bool {
	begun := m.taking.count + m.arriving.count
	return begun > 1 || begun == 1 && m.missing == 0
}

// Take records that the handler has taken a message of that decompressed size,
// and returns how many bytes to release.
func (m *Messages) Take(size int) (released int64) {
	b := &m.taking
	if b.count == 0 {
		m.taking, m.arriving = m.arriving, messageBatch{}
	}
	b.count = max(b.count-1, 0)
	if b.count == 0 {
		released = b.bytes
	} else if !b.compressed {
		released = int64(MessagePrefixBytes + size)
	}
	b.bytes -= released
	return released
}
