// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/mem"
)

// writeResponses is the memory of one connection's responses to writes, expected
// or unsent, except the smallest. A response cannot be refused once the write is
// applied, so it is counted even beyond the quota, and further writes wait. A
// connection counts for at most its share, so that it cannot block others alone.
type writeResponses struct {
	quota  connQuota
	turn   chan struct{} // capacity 1; has a token while a write is in reserve
	unsent atomic.Int64  // the part of bytes that gRPC has

	unmeasured atomic.Int64 // see maxUnmeasured

	mu      sync.Mutex
	bytes   int64
	counted int64 // the part of bytes that is in quota
}

func (w *writeResponses) share() int64 { return w.quota.shared.limit.Load() / 2 }

// hasRoom reports whether the connection may get another response of any size.
func (w *writeResponses) hasRoom() bool {
	shared := w.quota.shared
	return w.quota.held.Load() < w.share() && shared.used.Load() <= shared.limit.Load()
}

// tryUnmeasured adds the weight of a write, unless that has to be measured.
func (w *writeResponses) tryUnmeasured(weight int64) bool {
	if weight == 0 {
		return true
	}
	if w.unmeasured.Add(weight) <= maxUnmeasured && w.hasRoom() {
		return true
	}
	w.unmeasured.Add(-weight)
	return false
}

// unmeasuredWeight returns how many records a transaction may return: up to the two
// of a lock's, or manyRecords.
func unmeasuredWeight(r *pb.TxnRequest) int64 {
	if n := max(branchWeight(r.GetSuccess()), branchWeight(r.GetFailure())); n <= 2 {
		return n
	}
	return manyRecords
}

func branchWeight(ops []*pb.RequestOp) (n int64) {
	for _, op := range ops {
		get, remove := op.GetRequestRange(), op.GetRequestDeleteRange()
		switch {
		case op.GetRequestTxn() != nil:
			n += unmeasuredWeight(op.GetRequestTxn())
		case len(get.GetRangeEnd()) > 0 && get.Limit != 1, len(remove.GetRangeEnd()) > 0 && remove.PrevKv:
			return manyRecords
		case get != nil, remove.GetPrevKv(), op.GetRequestPut().GetPrevKv():
			n++
		}
	}
	return n
}

// reserve waits for room and adds the bytes of an expected response.
func (w *writeResponses) reserve(ctx context.Context, bytes int64) error {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if err := w.quota.shared.await(ctx, w.hasRoom); err != nil {
		return err
	}
	w.add(bytes)
	return nil
}

// add counts more bytes, or fewer if they are negative.
func (w *writeResponses) add(bytes int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bytes += bytes
	before := w.counted
	switch w.counted = min(w.bytes, w.share()); {
	case w.counted > before:
		w.quota.forceAcquire(w.counted - before)
	case w.counted < before:
		w.quota.release(before - w.counted)
	}
}

// CountResponse counts a write's response until gRPC returns it to the pool. gRPC
// drops the response of a canceled call without that, so it is also released when the pool
// is garbage.
func (a *Controller) CountResponse(from *Caller, payload []byte) mem.BufferPool {
	u, bytes := from.usage, cap(payload)
	u.addUnsent(bytes)
	return newResponsePool(func() { u.addUnsent(-bytes) })
}

func (u *connUsage) addUnsent(bytes int) {
	n := int64(bytes) * u.copies
	u.lastRelease.Store(time.Now().UnixNano())
	u.responses.unsent.Add(n)
	u.responses.add(n)
}

// responsePool releases a response after it was sent, or when it is garbage. The
// memory is not recycled, because raft may share it.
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
