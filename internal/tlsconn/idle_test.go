// SPDX-License-Identifier: Apache-2.0

package tlsconn

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"testing"
	"time"
	"weak"

	"golang.org/x/sync/errgroup"
)

func inputOfServer(t *testing.T, server *Conn) input {
	t.Helper()
	in, found := inputOf(server.Conn)
	if !found {
		t.Fatalf("the buffers of crypto/tls are not found in %s", runtime.Version())
	}
	return in
}

func checkNoBuffer(t *testing.T, server *Conn) {
	t.Helper()
	in := inputOfServer(t, server)
	if kept := in.records.Cap() + in.handshake.Cap() + int(in.plaintext.Size()); kept != 0 {
		t.Errorf("the buffers keep %d bytes", kept)
	}
}

func TestShrink_FreesWhatTheHandshakeNeeded(t *testing.T) {
	server, _, under := pair(t)
	certificate := weak.Make(server.ConnectionState().PeerCertificates[0])
	server.Shrink(under.Conn)
	runtime.GC()
	if certificate.Value() != nil {
		t.Error("the client's certificate is still in memory")
	}
	checkNoBuffer(t, server)
}

// A client's first request may arrive with the end of its handshake.
func TestShrink_KeepsWhatHasArrived(t *testing.T) {
	const request, recordOverhead = "request", 22
	for _, arrived := range []int64{10, int64(len(request)) + recordOverhead} {
		server, client, under := pair(t)
		if _, err := io.WriteString(client, request); err != nil {
			t.Fatal(err)
		}
		if _, err := io.CopyN(inputOfServer(t, server).records, under, arrived); err != nil {
			t.Fatal(err)
		}
		server.Shrink(under.Conn)
		got := make([]byte, len(request))
		if _, err := io.ReadFull(server, got); string(got) != request || err != nil {
			t.Errorf("after %d bytes: read %q, %v", arrived, got, err)
		}
		checkNoBuffer(t, server)
	}
}

// Connections share their buffers, and must never see one another's bytes.
func TestRead_ReturnsTheBufferAfterEachRequest(t *testing.T) {
	var group errgroup.Group
	var servers []*Conn
	for seed := range uint8(4) {
		server, client, under := pair(t)
		server.Shrink(under.Conn)
		servers = append(servers, server)
		sent := make([]byte, 4<<20)
		source := rand.NewChaCha8([32]byte{seed})
		_, _ = source.Read(sent) // never fails
		writes, reads := rand.New(source), rand.New(rand.NewPCG(uint64(seed), 0))
		group.Go(func() error { return inPieces(writes, sent, client.Write) })
		group.Go(func() error {
			got := make([]byte, len(sent))
			if err := inPieces(reads, got, server.Read); err != nil || !bytes.Equal(got, sent) {
				return fmt.Errorf("connection %d read other bytes than were sent: %v", seed, err)
			}
			return nil
		})
	}
	if err := group.Wait(); err != nil {
		t.Fatal(err)
	}
	for _, server := range servers {
		checkNoBuffer(t, server)
	}
}

// inPieces reads or writes b in pieces of a byte up to 256 KiB.
func inPieces(r *rand.Rand, b []byte, transfer func([]byte) (int, error)) error {
	for len(b) > 0 {
		n, err := transfer(b[:min(len(b), 1+r.IntN(1<<r.IntN(19)))])
		if err != nil {
			return err
		}
		b = b[n:]
	}
	return nil
}

// net/http ends a read with a deadline after each request, and then reads again.
func TestRead_WaitsWithoutABuffer(t *testing.T) {
	server, client, under := pair(t)
	server.Shrink(under.Conn)
	got := make([]byte, 1)
	if err := server.SetReadDeadline(time.Now().Add(10 * time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	_, err := server.Read(got)
	if timeout, is := err.(net.Error); !is || !timeout.Timeout() || !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("read: %v, want a timeout", err)
	}
	checkNoBuffer(t, server)

	if err := server.SetReadDeadline(time.Time{}); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Write([]byte{7}); err != nil {
		t.Fatal(err)
	}
	if _, err := server.Read(got); got[0] != 7 || err != nil {
		t.Errorf("after the timeout: read %v, %v", got, err)
	}
}

func TestRead_EndsWithTheConnection(t *testing.T) {
	for _, c := range []struct {
		name string
		end  func(client *Conn, serverSocket net.Conn) error
		want error
	}{
		{"the client says farewell and stays", func(client *Conn, _ net.Conn) error { return client.CloseWrite() }, io.EOF},
		{"the client closes its socket", func(client *Conn, _ net.Conn) error { return client.raw.Close() }, io.EOF},
		{"the server closes its socket", func(_ *Conn, socket net.Conn) error { return socket.Close() }, net.ErrClosed},
	} {
		t.Run(c.name, func(t *testing.T) {
			server, client, under := pair(t)
			server.Shrink(under.Conn)
			var ending errgroup.Group
			ending.Go(func() error { return c.end(client, under.Conn) })
			for range 2 {
				if _, err := server.Read(make([]byte, 1)); !errors.Is(err, c.want) {
					t.Errorf("read: %v, want %v", err, c.want)
				}
			}
			if err := ending.Wait(); err != nil {
				t.Fatal(err)
			}
		})
	}
}
