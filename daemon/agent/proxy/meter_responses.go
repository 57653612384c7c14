// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"net"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/cleatd/cleat/daemon/api/budget"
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
			return &meteredConn{Conn: c, meter: budget.NewClientMeter(bufio.NewReaderSize(c, readBufferBytes))}, nil
		}),
		grpc.WithReadBufferSize(0), grpc.WithStatsHandler(responseStats{}),
		grpc.WithStaticStreamWindowSize(streamWindow), grpc.WithStaticConnWindowSize(connWindow),
	}
}

// download is the response of a unary call while it arrives. A member with more memory than
// the agent may send many large ones at once. Its first bytes tell its size, so all of it is
// reserved then, and stays reserved until the client's call ends.
type download struct {
	memory      *budget.Account
	limits      budget.Limits
	mayOversize bool
	asJSON      bool // set before the call begins
	cancel      context.CancelCauseFunc
	isRead      func() bool

	mu       sync.Mutex // guards the fields below
	meter    *budget.Meter
	stream   uint32 // 0 before the response's header
	messages budget.Messages
	size     int64 // see responseCharge
	reserved int64
	ended    bool
}

type downloadKey struct{}

// newDownload returns the context for a call to the member. It is canceled with
// errResponseDropped if the response does not fit. The download takes over the bytes
// that were reserved for it.
func newDownload(ctx context.Context, memory *budget.Account, limits budget.Limits, mayOversize bool, reserved int64, isRead func() bool) (context.Context, *download) {
	d := &download{memory: memory, limits: limits, mayOversize: mayOversize, reserved: reserved, isRead: isRead}
	ctx, d.cancel = context.WithCancelCause(ctx)
	return context.WithValue(ctx, downloadKey{}, d), d
}

// Data and End implement [budget.Stream].
func (d *download) Data(b []byte) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.messages.Scan(b)
	if !d.ended && !d.reserveLocked(d.messages.Announced()) {
		d.ended = true
		d.cancel(errResponseDropped)
	}
	if d.reserved > 0 { // the client is not to blame if a slow link to the member holds this memory
		d.memory.Progress(d.poolFor(d.reserved))
	}
	return nil
}

func (*download) End() {}

// keep reserves the complete response, which no meter may have seen.
func (d *download) keep(m *message) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reserveLocked(int64(m.data.Len()))
}

// reserveLocked raises the reservation to a size, or returns all of it. A large read yields to
// those that wait, unless it has had its turn. A write does not, because it cannot be retried.
func (d *download) reserveLocked(size int64) bool {
	d.size = max(d.size, responseCharge(size, d.asJSON))
	missing, held, fits := d.size-d.reserved, d.poolFor(d.reserved), false
	switch {
	case d.size <= smallResponseBytes || missing <= 0:
		return true
	case held == budget.Oversize:
		fits = d.memory.Extend(missing)
	case d.poolFor(d.size) == budget.Oversize:
		fits = d.mayOversize && d.memory.Take(budget.Oversize, budget.Large, d.size)
		if fits {
			d.memory.Give(held, d.reserved)
		}
	default:
		fits = d.memory.Take(held, budget.RankOf(d.size), missing) ||
			(d.reserved > 0 || !d.isRead()) && d.memory.Take(held, budget.Medium, missing)
	}
	if !fits {
		d.memory.Give(held, d.reserved)
		d.reserved = 0
		return false
	}
	d.reserved = d.size
	return true
}

func (d *download) poolFor(size int64) budget.Pool { return d.limits.PoolFor(budget.Responses, size) }

// close returns the charge of the response, if any of it has arrived.
func (d *download) close() int64 {
	d.cancel(nil)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = true
	if d.stream != 0 {
		d.meter.End(d.stream)
	}
	return d.size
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
		d.meter = e.LocalAddr.(meterAddr).conn.meter
	case *stats.InHeader:
		if d.meter != nil && !d.ended {
			d.stream = d.meter.Add(d)
		}
	}
}

func (responseStats) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (responseStats) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (responseStats) HandleConn(context.Context, stats.ConnStats)                       {}
