// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"runtime"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc/mem"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/wire"
)

// gRPC drops the response of a canceled call without returning its buffers.
func TestReservation_IsReleasedWhenGRPCDropsTheResponse(t *testing.T) {
	a := newController()
	reserved, err := a.Read(t.Context(), a.user("alice"), func(step func(int) error) (int, error) { return 0, step(2 * smallBytes) })
	if err != nil {
		t.Fatal(err)
	}
	sent, dropped := make([]byte, smallBytes), make([]byte, smallBytes)
	reserved.Adjust(wire.Buffers{mem.NewBuffer(&sent, reserved), mem.NewBuffer(&dropped, reserved)})[0].Free()
	runtime.GC()
	runtime.GC() // the freed buffer is in one of gRPC's pools
	a.expectReleased(t)
}

// Compares and counts of large ranges take long and need no memory, so no quota stops them.
func TestRead_WithoutMemoryYieldsItsSlot(t *testing.T) {
	a := newController()
	a.change(func(l *Limits) { l.slotTurn = 0 })
	other := make(chan error, 1)
	reserved, err := a.Read(t.Context(), a.user("alice"), func(step func(int) error) (_ int, err error) {
		for range smallSteps + 1 {
			err = step(1)
		}
		go func() {
			reserved, err := a.Read(t.Context(), a.user("alice"), func(step func(int) error) (int, error) { return 0, step(2 * smallBytes) })
			reserved.Adjust(nil)
			other <- err
		}()
		for err == nil && len(other) == 0 {
			err = step(0)
		}
		return 0, err
	})
	reserved.Adjust(nil)
	if err != nil {
		t.Errorf("the long read: %v", err)
	}
	if err := <-other; err != nil {
		t.Errorf("the other read: %v", err)
	}
	a.expectReleased(t)
}

// The other user's stalled response leaves room for a part of the read.
func TestRead_WaitsForMemoryWithoutASlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		most, stalled := a.most(budget.Large), a.user("bob").usage
		stalled.memory.Force(budget.Responses, most)
		attempts, done := 0, make(chan error)
		go func() {
			reserved, err := a.Read(t.Context(), a.user("alice"), func(step func(int) error) (size int, err error) {
				for attempts++; err == nil && size < int(most)-1<<20; size += 1 << 20 {
					err = step(1 << 20)
				}
				return size, err
			})
			reserved.Adjust(nil)
			done <- err
		}()
		synctest.Wait()
		if s := a.Stats(); s.WaitingReads != 1 || s.FreeSlots != 1 || s.Responses != most {
			t.Errorf("while it waits: %+v", s)
		}
		stalled.release(budget.Responses, most)
		if err := <-done; err != nil || attempts != 2 || a.Stats() != (Stats{FreeSlots: 1}) {
			t.Errorf("%v after %d attempts; %+v", err, attempts, a.Stats())
		}
	})
}

// A read that asked for the largest reservation would wait until nobody holds a byte.
func TestRead_DoesNotWaitForAnEmptyPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		most, other := a.most(budget.Large), a.user("bob").usage
		other.memory.Force(budget.Responses, most/2)
		done := make(chan error)
		go func() {
			reserved, err := a.Read(t.Context(), a.user("alice"), func(step func(int) error) (int, error) { return 0, step(int(most / 4 * 3)) })
			reserved.Adjust(nil)
			done <- err
		}()
		synctest.Wait()
		other.release(budget.Responses, most/2-20<<10)
		if err := <-done; err != nil {
			t.Errorf("beside one small response: %v", err)
		}
	})
}

func TestScan_DoesNotWaitForAnEmptyPoolWithTheLeastMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newController()
		a.SetLimits(LimitsFor(128<<20, 2))
		a.user("bob").usage.memory.Force(budget.Responses, 20<<10)
		scan := a.Scan(t.Context(), a.user("alice"), func() int64 { return 1 })
		defer scan.Close()
		if err := scan.NextTurn(); err != nil {
			t.Errorf("beside one small response: %v", err)
		}
	})
}
