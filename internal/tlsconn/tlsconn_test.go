// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"bytes"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http/httptest"
	"os"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"
)

// countingConn counts the writes, and can fail them or block them until it is closed.
type countingConn struct {
	net.Conn
	writes  atomic.Int64
	fails   atomic.Bool
	blocked atomic.Pointer[chan struct{}] // if set, closed by the next write
	closed  chan struct{}
}

func (c *countingConn) Close() error {
	close(c.closed)
	return c.Conn.Close()
}

func (c *countingConn) Write(b []byte) (int, error) {
	c.writes.Add(1)
	if blocked := c.blocked.Load(); blocked != nil {
		close(*blocked)
		<-c.closed
		return 0, net.ErrClosed
	}
	if c.fails.Load() {
		n, _ := c.Conn.Write(b[:len(b)/2])
		return n, os.ErrDeadlineExceeded
	}
	return c.Conn.Write(b)
}

// pair returns both ends of a connection after the handshake, and what is under
// the server's end.
func pair(t *testing.T) (server, client *Conn, under *countingConn) {
	web := httptest.NewUnstartedServer(nil) // for its certificate
	web.StartTLS()
	web.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	under = &countingConn{Conn: accepted, closed: make(chan struct{})}
	server = Server(under, &tls.Config{Certificates: web.TLS.Certificates, ClientAuth: tls.RequireAnyClientCert, GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if Raw(hello.Conn) != under {
			t.Errorf("a hook finds the connection %T", Raw(hello.Conn))
		}
		return nil, nil
	}})
	client = Client(dialed, &tls.Config{InsecureSkipVerify: true, Certificates: web.TLS.Certificates})
	t.Cleanup(func() { _, _ = accepted.Close(), dialed.Close() })
	var both errgroup.Group
	both.Go(server.Handshake)
	both.Go(client.Handshake)
	if err := both.Wait(); err != nil {
		t.Fatal(err)
	}
	return server, client, under
}

func TestConn_SendsLargeWritesAtOnce(t *testing.T) {
	server, client, under := pair(t)
	for _, size := range []int{1, recordBytes, recordBytes + 1, MaxJoined, 3*MaxJoined + 7} {
		text := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
		before := under.writes.Load()
		var both errgroup.Group
		both.Go(func() error {
			n, err := server.Write(text)
			if n != size {
				t.Errorf("%d of %d bytes were written", n, size)
			}
			return err
		})
		got := make([]byte, size)
		if _, err := io.ReadFull(client, got); err != nil || !bytes.Equal(got, text) {
			t.Fatalf("%d bytes did not arrive as they were sent: %v", size, err)
		}
		if err := both.Wait(); err != nil {
			t.Fatal(err)
		}
		if writes, most := under.writes.Load()-before, int64((size-1)/MaxJoined+1); size > recordBytes && writes > most {
			t.Errorf("%d bytes took %d writes, want %d", size, writes, most)
		}
	}
}

func TestConn_MayBeWrittenByMany(t *testing.T) {
	server, client, _ := pair(t)
	const writers, size, ones = 4, 2*MaxJoined + 1, 100
	var all errgroup.Group
	for i := range writers {
		all.Go(func() error {
			_, err := server.Write(bytes.Repeat([]byte{byte(i)}, size))
			return err
		})
		all.Go(func() error {
			for range ones {
				if _, err := server.Write([]byte{writers}); err != nil {
					return err
				}
			}
			return nil
		})
	}
	got := make([]byte, writers*(size+ones))
	if _, err := io.ReadFull(client, got); err != nil {
		t.Fatal(err)
	}
	if err := all.Wait(); err != nil {
		t.Fatal(err)
	}
	for i := range byte(writers) {
		if !bytes.Contains(got, bytes.Repeat([]byte{i}, size)) {
			t.Errorf("what writer %d wrote at once did not arrive in one piece", i)
		}
	}
}

// What follows a half-sent record could not be decrypted.
func TestConn_WritesNothingAfterAFailure(t *testing.T) {
	server, client, under := pair(t)
	go func() { _, _ = io.Copy(io.Discard, client) }()
	under.fails.Store(true)
	if n, err := server.Write(make([]byte, MaxJoined)); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("%d bytes were written to a connection that failed: %v", n, err)
	}
	under.fails.Store(false)
	before := under.writes.Load()
	for _, size := range []int{1, MaxJoined} {
		if _, err := server.Write(make([]byte, size)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the next write has the error %v", err)
		}
	}
	if under.writes.Load() != before {
		t.Error("something was written after a failure")
	}
}

func TestConn_ClosesWhileTheOtherSideDoesNotRead(t *testing.T) {
	server, _, under := pair(t)
	blocked, written := make(chan struct{}), make(chan error)
	under.blocked.Store(&blocked)
	go func() {
		_, err := server.Write(make([]byte, MaxJoined))
		written <- err
	}()
	<-blocked
	if err := server.Close(); err != nil {
		t.Error(err)
	}
	if err := <-written; !errors.Is(err, net.ErrClosed) {
		t.Errorf("the write ended with %v", err)
	}
}
