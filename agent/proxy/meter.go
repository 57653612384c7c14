// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"net"
	"sync"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// meter is a connection of a client or to a member. It charges messages to their calls as they arrive,
// because gRPC collects a whole message before a handler sees it, on any number of
// streams at once.
//
// The meter reads only the headers of HTTP/2 frames. gRPC has no read buffer of its own
// here, so when it reports the headers of a call, the last HEADERS frame is that call's.
type meter struct {
	net.Conn
	buffered *bufio.Reader
	memory   *account // of a client's connection; nil for one to a member

	// Only gRPC's reader uses these.
	skip   int // bytes until the next frame header
	header []byte
	opened uint32 // the stream of the last HEADERS frame

	mu     sync.Mutex
	payers map[uint32]payer // by stream; under mu
}

// payer is charged for the DATA frames of a stream. An error closes the connection.
type payer interface {
	charge(size int, last bool) error
}

const (
	frameHeaderBytes = 9
	readBufferBytes  = 8 << 10
)

// meteredListener gives each connection an account.
type meteredListener struct {
	net.Listener
	memory *account
}

func (l meteredListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return newMeter(c, l.memory.open(2)), nil
}

func newMeter(c net.Conn, memory *account) *meter {
	m := &meter{Conn: c, buffered: bufio.NewReaderSize(c, readBufferBytes), memory: memory, payers: map[uint32]payer{}}
	if memory != nil {
		m.skip = len(http2.ClientPreface)
	}
	return m
}

// meterAddr leads from the context of a call to its meter.
type meterAddr struct {
	net.Addr
	meter *meter
}

func (m *meter) LocalAddr() net.Addr { return meterAddr{m.Conn.LocalAddr(), m} }

func (m *meter) Read(p []byte) (int, error) {
	n, err := m.buffered.Read(p)
	if err := m.scan(p[:n]); err != nil {
		return 0, err
	}
	return n, err
}

func (m *meter) Close() error {
	if m.memory != nil {
		m.memory.close()
	}
	return m.Conn.Close()
}

func (m *meter) scan(b []byte) error {
	for {
		skipped := min(m.skip, len(b))
		m.skip, b = m.skip-skipped, b[skipped:]
		taken := min(frameHeaderBytes-len(m.header), len(b))
		m.header, b = append(m.header, b[:taken]...), b[taken:]
		if len(m.header) < frameHeaderBytes {
			return nil
		}
		h := m.header
		m.skip, m.header = int(binary.BigEndian.Uint32(h)>>8), h[:0]
		stream := binary.BigEndian.Uint32(h[5:]) &^ (1 << 31)
		switch http2.FrameType(h[3]) {
		case http2.FrameHeaders:
			m.opened = stream
		case http2.FrameData:
			if err := m.charge(stream, m.skip, http2.Flags(h[4]).Has(http2.FlagDataEndStream)); err != nil {
				return err
			}
		}
	}
}

func (m *meter) charge(stream uint32, size int, last bool) error {
	m.mu.Lock()
	p := m.payers[stream]
	m.mu.Unlock()
	if p == nil {
		return nil
	}
	return p.charge(size, last)
}

// add assigns the stream of the last HEADERS frame to a payer. Only gRPC's reader calls it.
func (m *meter) add(p payer) (stream uint32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.payers[m.opened] = p
	return m.opened
}

func (m *meter) remove(stream uint32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.payers, stream)
}

type callKey struct{}

// admitCall runs in gRPC's reader, before a call has a goroutine.
func admitCall(ctx context.Context, info *tap.Info) (context.Context, error) {
	from, ok := peer.FromContext(ctx)
	if !ok {
		return ctx, status.Error(codes.Internal, "cleat: the call has no connection")
	}
	m := from.LocalAddr.(meterAddr).meter
	size := callBytes + len(info.FullMethodName)
	for name, values := range info.Header {
		for _, value := range values {
			size += 3 * (len(name) + len(value) + 32) // received, copied and sent on
		}
	}
	c := newCall(ctx, m.memory)
	if !isUnary(info.FullMethodName) {
		c.pipelined = requestWindow
	}
	if !c.memory.take(forCalls, size) {
		return ctx, ErrMemory
	}
	stream := m.add(c)
	context.AfterFunc(ctx, func() {
		c.memory.close()
		m.remove(stream)
	})
	return context.WithValue(ctx, callKey{}, c), nil
}
