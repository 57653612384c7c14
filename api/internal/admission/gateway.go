// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"github.com/cleatd/cleat/api/internal/wire"
	"github.com/cleatd/cleat/internal/budget"
)

// gatewayCopies is the number of copies of a response in memory while it becomes JSON: as
// it was read, as it was received and decoded, and as text.
const gatewayCopies = 5

// GatewayResponse is the memory of the gRPC responses of one HTTP request while they
// are converted to JSON. That memory is in use already, so counting it never waits,
// but other requests will.
type GatewayResponse struct {
	usage  *connUsage
	memory *budget.Account
}

// NewGatewayResponse returns one that counts nothing yet. The caller releases it.
func NewGatewayResponse(from *Peer) *GatewayResponse {
	return &GatewayResponse{from.usage, from.usage.memory.Part()}
}

// Count counts the response of a unary call until Release.
func (r *GatewayResponse) Count(size int) {
	if size > wire.MaxCopiedBytes {
		r.memory.Force(budget.Responses, (gatewayCopies-1)*int64(size))
	}
}

// CountStreamed counts a response of a stream like one of a watch, until
// ReleaseStreamed or Release. Only the request's own goroutine calls these.
func (r *GatewayResponse) CountStreamed(size int) {
	if size > wire.MaxCopiedBytes {
		r.memory.Force(budget.Events, r.usage.admission.eventBytes((gatewayCopies-1)*int64(size)))
	}
}

// ReleaseStreamed releases the current response of a stream.
func (r *GatewayResponse) ReleaseStreamed() {
	if held := r.memory.Held()[budget.Events]; held > 0 {
		r.memory.Give(budget.Events, held)
	}
}

// Release releases everything, once the HTTP request has finished.
func (r *GatewayResponse) Release() { r.memory.Close() }
