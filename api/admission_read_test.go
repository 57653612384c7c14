// SPDX-License-Identifier: Apache-2.0

package api

import (
	"runtime"
	"testing"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/api/internal/wire"
)

// gRPC drops the answer of a canceled call without returning its buffers.
func TestReservation_IsReleasedWhenGRPCDropsTheAnswer(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	u := s.admission.newUsage(&s.admission.network, 1)
	reserved, err := s.admission.read(t.Context(), u, func(step func(int) error) (int, error) { return 0, step(2 * smallBytes) })
	if err != nil {
		t.Fatal(err)
	}
	sent, dropped := make([]byte, smallBytes), make([]byte, smallBytes)
	pool := sharedReservation{reserved}
	adjusted(reserved, wire.Buffers{mem.NewBuffer(&sent, pool), mem.NewBuffer(&dropped, pool)})[0].Free()
	runtime.GC()
	runtime.GC() // the freed buffer is in one of gRPC's pools
	s.expectReleased(t)
}

// Compares and counts of large ranges take long and need no memory, so no quota ends them.
func TestRead_WithoutMemoryYieldsItsSlot(t *testing.T) {
	s := smallServer{startServer(t, nil)}
	a := s.admission
	a.slotTurn = 0
	var other <-chan error
	reserved, err := a.read(t.Context(), a.newUsage(&a.network, 1), func(step func(int) error) (_ int, err error) {
		for range smallSteps + 1 {
			err = step(1)
		}
		other = inBackground(func() (wire.Buffers, error) {
			reserved, err := a.read(t.Context(), a.newUsage(&a.network, 1), func(step func(int) error) (int, error) { return 0, step(2 * smallBytes) })
			return adjusted(reserved, nil), err
		})
		for err == nil && len(other) == 0 {
			err = step(0)
		}
		return 0, err
	})
	adjusted(reserved, nil)
	wantStatus(t, "the long read", err, nil)
	wantStatus(t, "the other read", <-other, nil)
	s.expectReleased(t)
}
