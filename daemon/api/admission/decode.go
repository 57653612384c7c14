// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"context"
	"io"
	"net/http"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/internal/protofield"
)

// freeOverheadBytes is the memory for decoding a request that callBytes already covers.
const freeOverheadBytes = 6 << 10

// ErrTooManyTxnParts refuses a transaction that would not fit once it is decoded.
var ErrTooManyTxnParts = status.Error(codes.ResourceExhausted,
	"cleat: the transaction has too many compares and operations for this member's memory: split it, or raise memory-bytes")

// AdmitDecoding reserves the memory that decoding a request of this shape takes beyond
// its size, and returns how much that is.
func (a *Controller) AdmitDecoding(from *Caller, shape protofield.Shape) (int64, error) {
	cost := int64(shape.Overhead())
	if cost <= freeOverheadBytes {
		return 0, nil
	}
	if cost > a.mostForRequest() {
		return 0, a.shed.refuse(shedRequest, ErrTooManyTxnParts)
	}
	return a.admitCost(from, cost)
}

const (
	// bodyCopies is the number of copies of a gRPC request in memory, if it comes through net/http.
	bodyCopies = 3
	// freeBodyBytes is the memory for a body that the fixed cost of a request or a stream already
	// covers.
	freeBodyBytes = 12 << 10
)

// Body is the body of an HTTP request. It reserves memory for the peak number of bytes that were
// read but not yet decoded, because buffers do not shrink.
type Body struct {
	io.ReadCloser
	held *Holding

	mu       sync.Mutex       // guards the fields below
	messages *budget.Messages // nil unless the body is that of a gRPC call
	pending  int64            // the memory for what was read and not yet decoded
	most     int64
	refusal  error
}

type meteredBodyKey struct{}

// MeterBody returns the request with a metered body. The caller closes the holding
// after the request.
func MeterBody(r *http.Request, from *Peer) (*http.Request, *Holding) {
	body := &Body{ReadCloser: r.Body, held: newHolding(from), most: freeBodyBytes}
	r = r.WithContext(context.WithValue(r.Context(), meteredBodyKey{}, body))
	r.Body = body
	return r, body.held
}

// MeterGRPCBody is MeterBody for a gRPC call.
func MeterGRPCBody(r *http.Request, from *Peer) (*http.Request, *Holding) {
	r, held := MeterBody(r, from)
	BodyOf(r.Context()).messages = new(budget.Messages)
	return r, held
}

// BodyOf returns nil if the request did not come through net/http.
func BodyOf(ctx context.Context) *Body {
	body, _ := ctx.Value(meteredBodyKey{}).(*Body)
	return body
}

func (b *Body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.messages == nil {
		b.pending += jsonapi.DecodedBytes(p[:n])
	} else {
		b.pending += bodyCopies * int64(n)
	}
	if b.pending > b.most && b.refusal == nil {
		b.refusal = b.held.Grow(b.pending - b.most)
		b.most = b.pending
	}
	if b.refusal != nil {
		return 0, b.refusal
	}
	if b.messages != nil {
		b.messages.Scan(p[:n])
	}
	return n, err
}

// Decoded records that all bytes have left the buffer.
func (b *Body) Decoded() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending = 0
}

// Received records that a gRPC request of that size has left the buffer. It may be
// called on nil.
func (b *Body) Received(bytes int) {
	if b == nil || b.messages == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.pending -= bodyCopies * int64(b.messages.Take(bytes))
}

// Refused returns the error with which Read has failed for lack of memory.
func (b *Body) Refused() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.refusal
}
