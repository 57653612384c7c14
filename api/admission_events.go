// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"io"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/watch"
)

// Watch responses above maxCopiedBytes count against a quota until they are sent.
// A stream reserves batchBytes before it reads or encodes a large batch, and waits
// if there is no room; its cursors need no memory meanwhile. Small batches never
// wait. While streams wait, connections that do not read their responses are closed.
const (
	// batchBytes is a batch of events and its response.
	batchBytes = 2 * watch.MaxBatchBytes
	// eventStallTimeout is how long a connection may keep others waiting without
	// reading pieceBytes.
	eventStallTimeout = 5 * time.Second
	pieceBytes        = 128 << 10
)

// watchResponses is the memory of one connection's large watch responses.
type watchResponses struct {
	quota    connQuota
	unsent   atomic.Int64 // the part of quota that is in responses
	progress atomic.Int64 // when a piece was sent, or the first response became unsent; Unix time in nanoseconds
}

// tryReserve reserves batchBytes. Once half of the quota is used, no connection
// gets more than a sixteenth of it.
func (w *watchResponses) tryReserve() bool {
	limit := w.quota.shared.limit.Load()
	crowded := w.quota.shared.used.Load() > limit/2 && w.quota.held.Load() > limit/16
	return !crowded && w.quota.tryAcquire(batchBytes)
}

func (w *watchResponses) reserve(ctx context.Context) error {
	return w.quota.shared.await(ctx, w.tryReserve)
}

// add counts a response that is in memory already, until release is called. It counts
// for at most a quarter of the quota, so that one huge revision does not block others.
func (w *watchResponses) add(bytes int64) (release func()) {
	bytes = min(bytes, w.quota.shared.limit.Load()/4)
	if w.unsent.Add(bytes) == bytes {
		w.progressed()
	}
	w.quota.forceAcquire(bytes)
	return func() {
		w.unsent.Add(-bytes)
		w.quota.release(bytes)
	}
}

func (w *watchResponses) progressed() { w.progress.Store(time.Now().UnixNano()) }

// count returns a response that counts until gRPC has sent or dropped it. It counts
// twice, because the stream keeps its events while it waits to send it.
func (w *watchResponses) count(response encodedBuffers) (pieces encodedBuffers) {
	data := response[0].ReadOnlyData()
	pool := &piecePool{responsePool: newResponsePool(w.add(2 * int64(cap(data)))), events: w, whole: response[0]}
	for len(data) > 0 {
		n := len(data)
		if n >= 2*pieceBytes { // gRPC does not return a tiny rest
			n = pieceBytes
		}
		piece := data[:n:n]
		pieces, data = append(pieces, mem.NewBuffer(&piece, pool)), data[n:]
	}
	pool.left.Store(int64(len(pieces)))
	return pieces
}

// piecePool receives the pieces of a response as they are sent.
type piecePool struct {
	*responsePool
	events *watchResponses
	whole  mem.Buffer
	left   atomic.Int64
}

func (p *piecePool) Put(*[]byte) {
	p.events.progressed()
	if p.left.Add(-1) == 0 {
		p.responsePool.Put(nil)
		p.whole.Free()
	}
}

// write is for responses that do not go through gRPC.
func (w *watchResponses) write(to io.Writer, b []byte) (written int, err error) {
	for piece := range slices.Chunk(b, pieceBytes) {
		n, err := to.Write(piece)
		if written += n; err != nil {
			return written, err
		}
		if len(b) > maxCopiedBytes {
			w.progressed()
		}
	}
	return written, nil
}

// closeStalledWatchers makes room if streams wait for it. It closes connections that
// have read nothing of their large watch responses for a while.
func (a *admission) closeStalledWatchers(timeout time.Duration) {
	if a.events.waiting.Load() == 0 {
		return
	}
	a.closeLargest(a.events.used.Load()-a.events.limit.Load()/2, shedStalled, func(u *connUsage) int64 {
		if time.Since(time.Unix(0, u.events.progress.Load())) < timeout {
			return 0
		}
		return u.events.unsent.Load()
	})
}

// closeLargest closes the connections that hold the most, until they add up to excess.
func (a *admission) closeLargest(excess int64, reason string, holds func(*connUsage) int64) {
	type holder struct {
		usage *connUsage
		bytes int64
	}
	var holders []holder
	a.mu.Lock()
	for u := range a.conns {
		if bytes := holds(u); bytes > 0 {
			holders = append(holders, holder{u, bytes})
		}
	}
	a.mu.Unlock()
	slices.SortFunc(holders, func(x, y holder) int { return cmp.Compare(y.bytes, x.bytes) })
	for _, h := range holders {
		if excess <= 0 {
			return
		}
		excess -= h.bytes
		a.shed.count(reason)
		_ = h.usage.conn.Load().Close() // its client reconnects
	}
}
