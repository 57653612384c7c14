// SPDX-License-Identifier: Apache-2.0

// Package tlsconn makes TLS connections that send large writes quickly.
//
// TLS divides a write into records of 16 KB and gives them to the kernel one by one. With
// large responses, the kernel then spends as much time on them as encryption takes. A
// [Conn] collects the records of a write and sends up to eight at once.
//
// [DiagnoseHandshake] explains why a handshake has failed.
package tlsconn

import (
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
)

// Conn is a TLS connection.
type Conn struct {
	*tls.Conn
	raw     *joiner
	writing sync.Mutex  // held by each write, so that no other bytes get into a large one
	sending atomic.Bool // a large write waits for the kernel
}

const (
	recordBytes = 16 << 10 // the most that a record holds
	maxRecords  = 8
	// MaxJoined is how many bytes are sent at once.
	MaxJoined = maxRecords * recordBytes
	// overhead is more than TLS adds to a record.
	overhead = 64
)

// Server is [tls.Server].
func Server(raw net.Conn, config *tls.Config) *Conn {
	j := &joiner{Conn: raw}
	return &Conn{Conn: tls.Server(j, config), raw: j}
}

// Client is [tls.Client].
func Client(raw net.Conn, config *tls.Config) *Conn {
	j := &joiner{Conn: raw}
	return &Conn{Conn: tls.Client(j, config), raw: j}
}

// Raw returns the connection that Server or Client was called with, given the one
// that the hooks of a [tls.Config] see.
func Raw(c net.Conn) net.Conn {
	if j, ours := c.(*joiner); ours {
		return j.Conn
	}
	return c
}

func (c *Conn) Write(b []byte) (n int, err error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	if len(b) <= recordBytes {
		return c.Conn.Write(b)
	}
	for n < len(b) && err == nil {
		var written int
		written, err = c.writeJoined(b[n:min(len(b), n+MaxJoined)])
		n += written
	}
	return n, err
}

func (c *Conn) writeJoined(b []byte) (int, error) {
	records := (len(b) + recordBytes - 1) / recordBytes
	pool := &buffers[records-1]
	held, _ := pool.Get().(*[]byte)
	if held == nil {
		held = new(make([]byte, 0, records*(recordBytes+overhead)))
	}
	defer pool.Put(held)
	c.raw.hold(held)
	n, err := c.Conn.Write(b)
	c.sending.Store(true)
	defer c.sending.Store(false)
	if e := c.raw.send(); e != nil {
		return 0, e
	}
	return n, err
}

// Close closes the connection. While something is being written it skips
// close_notify, as [tls.Conn] does: the other side may have stopped reading.
func (c *Conn) Close() error {
	if c.sending.Load() {
		return c.raw.Close()
	}
	return c.Conn.Close()
}

// joiner is the connection under TLS.
type joiner struct {
	net.Conn

	mu   sync.Mutex
	held *[]byte // written since hold; nil: writes are sent immediately
	err  error   // of a failed send; what follows cannot be decrypted
}

// buffers has a pool for each number of records, because a write keeps its buffer for as long as
// the other side does not read.
var buffers [maxRecords]sync.Pool

func (j *joiner) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch {
	case j.err != nil:
		return 0, j.err
	case j.held == nil:
		return j.Conn.Write(b)
	}
	*j.held = append(*j.held, b...)
	return len(b), nil
}

func (j *joiner) hold(buffer *[]byte) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.held = buffer
}

func (j *joiner) send() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	held := j.held
	j.held = nil
	if j.err == nil {
		_, j.err = j.Conn.Write(*held)
	}
	*held = (*held)[:0]
	return j.err
}
