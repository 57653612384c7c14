// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"
)

const (
	// streamWindow is the flow control window of a stream to the member. A stream whose
	// client does not read holds that much.
	streamWindow = 256 << 10
	// connWindow is that of a connection: the largest that gRPC would choose.
	connWindow = 16 << 20
)

// DialOptions returns the options for a connection to a member whose buffers count against
// the [Budget]. On other connections, a response counts only when all of it has arrived.
func DialOptions(dial func(context.Context, string) (net.Conn, error)) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			c, err := dial(ctx, address)
			if err != nil {
				return nil, err
			}
			return newMeter(c, nil), nil
		}),
		grpc.WithReadBufferSize(0), grpc.WithStatsHandler(responseStats{}), // see meter
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(connWindow),
	}
}

// download is the response of a unary call while it arrives. A member with more memory than
// the agent may send many large ones at once.
type download struct {
	memory   *account
	cancel   context.CancelCauseFunc
	isRead   func() bool // nil means no
	reserved bool        // it has waited for its turn

	mu      sync.Mutex // guards the fields below
	meter   *meter
	stream  uint32 // 0 before the response's header
	size    int
	charged int
	ended   bool
}

type downloadKey struct{}

// newDownload returns the context for a call to the member. It is canceled with
// errResponseDropped if the response does not fit. The download takes over the bytes
// that were reserved for it.
func newDownload(ctx context.Context, memory *account, reserved int) (context.Context, *download) {
	d := &download{memory: memory, charged: reserved, reserved: reserved > 0}
	ctx, d.cancel = context.WithCancelCause(ctx)
	return context.WithValue(ctx, downloadKey{}, d), d
}

func (d *download) charge(size int, _ bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.size += size; d.ended || d.size <= max(smallMessageBytes, d.charged) {
		return nil
	}
	if d.growLocked() {
		d.charged = d.size
		return nil
	}
	d.cancel(errResponseDropped)
	d.endLocked() // at once, or the other responses would be dropped too
	return nil
}

// growLocked charges the rest of the size. A read without a reservation yields to waiters.
// A write does not, because it cannot be retried.
func (d *download) growLocked() bool {
	if !d.reserved && d.isRead != nil && d.memory.mustQueue(d.size) && d.isRead() {
		return false
	}
	return d.memory.take(forLarge, d.size-d.charged)
}

// keep replaces the download's charge by that of the complete response, which outlasts
// end. A small response is never dropped.
func (d *download) keep(m *message) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.size = responseBytes(m)
	switch {
	case d.size <= smallMessageBytes:
		d.memory.force(forSmall, d.size)
	case d.growLocked():
		d.charged = 0
	default:
		return false
	}
	return true
}

// end returns how many bytes the response has at least.
func (d *download) end() int {
	d.cancel(nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.endLocked()
	return d.size
}

func (d *download) endLocked() {
	if d.charged > 0 {
		d.memory.give(forLarge, d.charged)
	}
	if d.stream != 0 {
		d.meter.remove(d.stream)
	}
	d.ended, d.charged, d.stream = true, 0, 0
}

// responseStats finds the stream of a download. gRPC reports InHeader from its reader.
type responseStats struct{}

func (responseStats) HandleRPC(ctx context.Context, event stats.RPCStats) {
	d, ok := ctx.Value(downloadKey{}).(*download)
	if !ok {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	switch e := event.(type) {
	case *stats.OutHeader:
		d.meter = e.LocalAddr.(meterAddr).meter
	case *stats.InHeader:
		if d.meter != nil && !d.ended {
			d.stream = d.meter.add(d)
		}
	}
}

func (responseStats) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (responseStats) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (responseStats) HandleConn(context.Context, stats.ConnStats)                       {}
