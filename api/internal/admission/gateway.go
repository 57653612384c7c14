// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"sync/atomic"

	"github.com/cleatd/cleat/api/internal/wire"
)

// gatewayCopies is the number of copies of a response in memory while it becomes JSON: as
// it was read, as it was received and decoded, and as text.
const gatewayCopies = 5

// GatewayResponse is the memory of the gRPC responses of one HTTP request while they
// are converted to JSON. That memory is in use already, so counting it never waits,
// but other requests will.
type GatewayResponse struct {
	from     *Peer
	bytes    atomic.Int64
	streamed *Claim // the current response of a stream; only the request's own goroutine uses it
}

// NewGatewayResponse returns one that counts nothing yet. The caller releases it.
func NewGatewayResponse(from *Peer) *GatewayResponse { return &GatewayResponse{from: from} }

// Count counts the response of a unary call until Release.
func (r *GatewayResponse) Count(size int) {
	if size > wire.MaxCopiedBytes {
		n := (gatewayCopies - 1) * int64(size)
		r.bytes.Add(n)
		r.from.usage.admission.large.used.Add(n)
	}
}

// CountStreamed counts a response of a stream like one of a watch, until
// ReleaseStreamed or Release.
func (r *GatewayResponse) CountStreamed(size int) {
	if size > wire.MaxCopiedBytes {
		r.streamed = r.from.usage.admission.events.force(r.from, (gatewayCopies-1)*int64(size))
	}
}

// ReleaseStreamed releases the current response of a stream.
func (r *GatewayResponse) ReleaseStreamed() {
	r.streamed.Release()
	r.streamed = nil
}

// Release releases everything, once the HTTP request has finished.
func (r *GatewayResponse) Release() {
	r.from.usage.admission.large.release(r.bytes.Load())
	r.ReleaseStreamed()
}
