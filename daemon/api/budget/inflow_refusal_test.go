// SPDX-License-Identifier: Apache-2.0

package budget

import (
	"testing"
)

func TestCall_ReportsAFrameWithoutRoom(t *testing.T) {
	const limit = 1 << 20
	b, refusals := New(Limits{Most: Bytes{Requests: limit}, Total: limit}), 0
	c := BeginCall(t.Context(), b.Connect(User{}), Small, 0)
	c.OnRefusal = func() {
		refusals++
		c.End()
	}
	if err := c.Data([]byte{0, 0, limit >> 16, 0, 0}); err != nil || refusals != 0 || c.messages.Announced() != MessagePrefixBytes+limit {
		t.Errorf("the prefix: %v, %d refusals, %d bytes announced", err, refusals, c.messages.Announced())
	}
	if err := c.Data(make([]byte, limit)); err != nil || refusals != 1 || b.Used() != (Bytes{}) {
		t.Errorf("the rest: %v, %d refusals, %v used", err, refusals, b.Used())
	}
}
