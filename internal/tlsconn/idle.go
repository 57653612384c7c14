// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"bytes"
	"crypto/tls"
	"net"
	"reflect"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// Shrink makes a connection small while it is idle. It frees what only the handshake
// needed, two thirds of the connection's memory. From then on the connection has a
// read buffer only while there is something to read. It asks socket for that: the TCP
// connection under TLS, with no unread bytes buffered in between.
//
// A server may call it after the handshake and before the first Read. The client's
// certificates are nil afterwards, in every [tls.ConnectionState] of this connection.
func (c *Conn) Shrink(socket net.Conn) {
	clear(c.ConnectionState().PeerCertificates)
	in, found := inputOf(c.Conn)
	if !found {
		return
	}
	for _, b := range []*bytes.Buffer{in.records, in.handshake} {
		*b = *bytes.NewBuffer(append([]byte(nil), b.Bytes()...))
	}
	if s, is := socket.(syscall.Conn); is {
		if raw, err := s.SyscallConn(); err == nil {
			c.reader = newPooledReader(c.Conn, in, raw)
		}
	}
}

func (c *Conn) Read(b []byte) (int, error) {
	if c.reader == nil || len(b) == 0 {
		return c.Conn.Read(b)
	}
	return c.reader.read(b)
}

// input is crypto/tls's private buffers for what it reads. They keep the size of the
// largest message, and no method frees them.
type input struct {
	records   *bytes.Buffer // not decrypted yet
	plaintext *bytes.Reader // the rest of the current record, in the memory of records
	handshake *bytes.Buffer
}

// inputOf finds the buffers. If another version of Go has other fields, they are left
// alone, and a test fails.
func inputOf(c *tls.Conn) (in input, found bool) {
	in = input{field[bytes.Buffer](c, "rawInput"), field[bytes.Reader](c, "input"), field[bytes.Buffer](c, "hand")}
	return in, in.records != nil && in.plaintext != nil && in.handshake != nil
}

func field[T any](c *tls.Conn, name string) *T {
	f := reflect.ValueOf(c).Elem().FieldByName(name)
	if !f.IsValid() || f.Type() != reflect.TypeFor[T]() {
		return nil
	}
	return (*T)(f.Addr().UnsafePointer())
}

func (in input) empty() bool { return in.records.Len() == 0 && in.plaintext.Len() == 0 }

// readBuffer lets one system call read a request of 64 KiB.
type readBuffer [5 * recordBytes]byte

var readBuffers = sync.Pool{New: func() any { return new(readBuffer) }}

// pooledReader waits for the socket without a buffer, and lends crypto/tls one until
// everything in it is read. crypto/tls's own would keep up to 48 KB after large requests.
type pooledReader struct {
	conn   *tls.Conn
	socket syscall.RawConn
	poll   func(fd uintptr) bool // readable, made once

	mu     sync.Mutex // held by each read, as crypto/tls holds its own; guards what follows
	in     input
	idle   bool        // everything was read without an error: the next read must wait for the socket
	lent   *readBuffer // nil while idle
	polled bool        // in the current wait
}

func newPooledReader(c *tls.Conn, in input, socket syscall.RawConn) *pooledReader {
	r := &pooledReader{conn: c, socket: socket, in: in, idle: in.empty()}
	r.poll = r.readable
	return r
}

func (r *pooledReader) read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.idle {
		r.polled = false
		if err := r.socket.Read(r.poll); err != nil {
			return 0, err
		}
		r.idle, r.lent = false, readBuffers.Get().(*readBuffer)
		*r.in.records = *bytes.NewBuffer(r.lent[:0])
	}
	n, err := r.conn.Read(b)
	if err == nil && r.in.empty() {
		r.release()
	}
	return n, err
}

// readable reports whether a read of the socket would return at once. Go calls it a
// second time when the kernel has said so, which needs no further check.
func (r *pooledReader) readable(fd uintptr) bool {
	if r.polled {
		return true
	}
	r.polled = true
	ready, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
	return ready > 0 || err != nil
}

func (r *pooledReader) release() {
	r.idle = true
	*r.in.records, *r.in.plaintext = bytes.Buffer{}, bytes.Reader{}
	if r.lent != nil {
		readBuffers.Put(r.lent)
		r.lent = nil
	}
}
