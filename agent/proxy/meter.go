// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"sync"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// meter is a client's connection. It charges requests to their calls as they arrive,
// because gRPC collects a whole message before a handler sees it, on any number of
// streams at once.
//
// The meter reads only the headers of HTTP/2 frames. gRPC has no read buffer of its own
// here, so when it starts a call, the last HEADERS frame is that call's.
type meter struct {
	net.Conn
	buffered *bufio.Reader
	memory   *account

	// Only gRPC's reader uses these.
	skip   int // bytes until the next frame header
	header []byte
	opened uint32 // the stream of the last HEADERS frame

	mu    sync.Mutex
	calls map[uint32]*call // by stream; under mu
}

const (
	frameHeaderBytes = 9
	readBufferBytes  = 8 << 10
	// refusalTimeout is how long a refused call may take to end before its connection is
	// closed. It cannot end while its client reads no responses.
	refusalTimeout = 5 * time.Second
)

var errRefusalIgnored = errors.New("proxy: the client sends requests but reads no responses")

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
	return &meter{Conn: c, buffered: bufio.NewReaderSize(c, readBufferBytes), memory: memory, skip: len(http2.ClientPreface), calls: map[uint32]*call{}}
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
	m.memory.close()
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

// charge returns when a call may have more data, or has ended so that gRPC discards it.
func (m *meter) charge(stream uint32, size int, last bool) error {
	m.mu.Lock()
	c := m.calls[stream]
	m.mu.Unlock()
	if c == nil || c.arrive(size, last) {
		return nil
	}
	c.refuse(errMessageMemory)
	select {
	case <-c.ended:
		return nil
	case <-time.After(refusalTimeout):
		return errRefusalIgnored
	}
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
	c, stream := newCall(ctx, m.memory), m.opened
	if !c.memory.take(forCalls, size) {
		return ctx, ErrMemory
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.calls[stream] = c
	context.AfterFunc(ctx, func() {
		c.memory.close()
		m.mu.Lock()
		defer m.mu.Unlock()
		delete(m.calls, stream)
	})
	return context.WithValue(ctx, callKey{}, c), nil
}
