// SPDX-License-Identifier: Apache-2.0

package admission

import "encoding/binary"

const messagePrefixBytes = 5

// messageScanner follows the gRPC messages that a client sends on one stream.
//
//	message:  compressed (1) ─ length (4) ─ protobuf
//
// Requests are counted as they arrive, and released when the handler takes them. It
// sees only their decompressed size, which may be smaller or larger. A list of their
// lengths would be memory that nothing counts. So the scanner sums them in two
// batches, and releases a batch with compression when all of it is taken.
type messageScanner struct {
	prefix      [messagePrefixBytes]byte
	prefixBytes int
	missing     int64 // bytes of the current message

	taking, arriving messageBatch
}

// messageBatch is a run of consecutive messages that the handler has not taken.
type messageBatch struct {
	count, bytes int64
	compressed   bool // at least one is
}

// scan follows the next bytes, which may span several messages. For each message it
// calls begin, if that is not nil, with the length and with the bytes from its prefix
// on. These are nil if the prefix began in an earlier call.
func (m *messageScanner) scan(b []byte, begin func(length int64, start []byte)) {
	for len(b) > 0 {
		n := copy(m.prefix[m.prefixBytes:], b)
		if m.prefixBytes += n; m.prefixBytes < len(m.prefix) {
			return
		}
		if n > 0 {
			m.missing = int64(binary.BigEndian.Uint32(m.prefix[1:]))
			m.arriving.count++
			m.arriving.bytes += messagePrefixBytes + m.missing
			m.arriving.compressed = m.arriving.compressed || m.prefix[0] != 0
			if begin != nil && n == len(m.prefix) {
				begin(m.missing, b)
			} else if begin != nil {
				begin(m.missing, nil)
			}
		}
		body := min(int64(len(b)-n), m.missing)
		if m.missing -= body; m.missing == 0 {
			m.prefixBytes = 0
		}
		b = b[int64(n)+body:]
	}
}

// shorten records that the handler will see that many bytes less of the newest message.
func (m *messageScanner) shorten(bytes int64) { m.arriving.bytes -= bytes }

// take records that the handler has taken a message of that decompressed size,
// and returns how many bytes to release.
func (m *messageScanner) take(size int) (released int64) {
	b := &m.taking
	if b.count == 0 {
		m.taking, m.arriving = m.arriving, messageBatch{}
	}
	if b.count = max(b.count-1, 0); b.count == 0 {
		released = b.bytes
	} else if !b.compressed {
		released = int64(messagePrefixBytes + size)
	}
	b.bytes -= released
	return released
}
