// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// gatewayCopies is the number of copies of a response in memory while it becomes JSON: as
// it was read, as it was received and decoded, and as text.
const gatewayCopies = 5

// The holding of an HTTP request also counts its gRPC responses while the gateway converts
// them to JSON. That memory is in use already, so counting it never waits, but other
// requests will.

// CountJSON counts the response of a unary call until Close.
func (h *Holding) CountJSON(size int) {
	if size > wire.MaxCopiedBytes {
		h.memory.Force(h.admission.responsePool(gatewayCopies*int64(size)), (gatewayCopies-1)*int64(size))
	}
}

// CountStreamedJSON counts a response of a stream like one of a watch, until
// ReleaseStreamedJSON or Close. Only the request's own goroutine calls these.
func (h *Holding) CountStreamedJSON(size int) {
	switch bytes := (gatewayCopies - 1) * int64(size); {
	case size > h.admission.mostOrdinaryEvents(gatewayCopies):
		h.memory.Force(budget.Oversize, bytes)
	case size > wire.MaxCopiedBytes:
		h.memory.Force(budget.Events, h.admission.eventBytes(bytes))
	}
}

// ReleaseStreamedJSON releases the current response of a stream.
func (h *Holding) ReleaseStreamedJSON() {
	held := h.memory.Held()
	h.memory.Give(budget.Events, held[budget.Events])
	h.memory.Give(budget.Oversize, held[budget.Oversize])
}
