// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// release returns memory of responses, which counts as the client's progress.
func (u *connUsage) release(p budget.Pool, n int64) {
	u.memory.Progress(p)
	u.memory.Give(p, n)
}

// Reservation is the memory of one response, from reading it until it is sent. gRPC returns the
// response's buffers to it one by one as it sends them, so it is a mem.BufferPool. One goroutine
// reads the response; from then on any goroutine may return buffers. gRPC drops the response of a
// canceled call without returning its buffers, so the rest is released when the reservation is
// garbage collected.
type Reservation struct {
	usage    *connUsage
	pool     budget.Pool
	reserved int64           // final once Adjust was called
	unsent   *atomic.Int64   // set by Adjust
	cleanup  runtime.Cleanup // releases unsent
	slot     *slot           // held until nothing is unsent; nil: none
}

// Adjust changes the reservation to the response's real size, which is smaller if
// the keys were read twice, and may be larger if they were sorted. It returns p, and may
// be called on nil.
func (r *Reservation) Adjust(p wire.Buffers) wire.Buffers {
	if r == nil {
		return p
	}
	size := int64(0)
	for _, b := range p {
		if n := cap(b.ReadOnlyData()); !mem.IsBelowBufferPoolingThreshold(n) {
			size += int64(n)
		}
	}
	size *= r.usage.copies
	r.usage.release(r.pool, r.reserved-size)
	r.unsent = new(atomic.Int64)
	r.unsent.Store(size)
	if size == 0 {
		r.slot.release()
		return p
	}
	usage, pool := r.usage, r.pool
	r.cleanup = runtime.AddCleanup(r, func(unsent *atomic.Int64) { usage.release(pool, unsent.Load()) }, r.unsent)
	return p
}

// Get and Put implement mem.BufferPool. gRPC only calls Put. It recycles nothing, because
// the store's cache may share a buffer.
func (r *Reservation) Get(size int) *[]byte { b := make([]byte, size); return &b }

func (r *Reservation) Put(b *[]byte) {
	n := int64(cap(*b)) * r.usage.copies
	r.usage.release(r.pool, n)
	if r.unsent.Add(-n) <= 0 {
		r.cleanup.Stop()
		r.slot.release()
	}
	runtime.KeepAlive(r)
}

// Pool returns r, or a nil interface if r is nil.
func (r *Reservation) Pool() mem.BufferPool {
	if r == nil {
		return nil
	}
	return r
}

// responsePool releases a response of one buffer after it was sent, or when it is garbage
// collected. The memory is not recycled, because raft may share it.
type responsePool struct {
	release func()
	cleanup runtime.Cleanup
}

func newResponsePool(release func()) *responsePool {
	p := &responsePool{release: sync.OnceFunc(release)}
	p.cleanup = runtime.AddCleanup(p, func(release func()) { release() }, p.release)
	return p
}

func (*responsePool) Get(size int) *[]byte { b := make([]byte, size); return &b }

func (p *responsePool) Put(*[]byte) {
	p.cleanup.Stop()
	p.release()
}

// progressPiece is the size of the pieces of a large response. Each piece that is sent counts as
// progress of the client.
const progressPiece = 256 << 10

// ReportProgress returns a response whose last buffer, if it is large, reports its client's
// progress piece by piece. The response of a transaction or a write is one buffer, and a client
// that reads it slowly would otherwise count as stalled.
func ReportProgress(from *Caller, response any) any {
	buffers, _ := response.(wire.Buffers)
	if len(buffers) == 0 || buffers[len(buffers)-1].Len() <= 8*progressPiece {
		return response
	}
	whole, memory := buffers[len(buffers)-1], from.usage.memory
	buffers = buffers[:len(buffers)-1]
	for piece := range slices.Chunk(whole.ReadOnlyData(), progressPiece) {
		whole.Ref()
		buffers = append(buffers, mem.SliceBuffer(piece))
		afterSending(&buffers[len(buffers)-1], func() {
			memory.Progress(budget.Responses)
			memory.Progress(budget.Oversize)
			whole.Free()
		})
	}
	whole.Free()
	return buffers
}
