// SPDX-License-Identifier: Apache-2.0

package admission

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/cleatd/cleat/internal/testprocess"
	"github.com/cleatd/cleat/state"
)

func newController() *Controller {
	return New(LimitsFor(1<<30, 2), 2<<20, nil, slog.New(slog.DiscardHandler))
}

func (a *Controller) change(edit func(*Limits)) {
	l := a.Limits()
	edit(&l)
	a.SetLimits(l)
}

func (a *Controller) user(name string) *Caller {
	return &Caller{Peer: a.NetworkPeer(state.Identity{Name: name}, "")}
}

// expectReleased fails the test if reserved memory and slots are not released.
func (a *Controller) expectReleased(t *testing.T) {
	t.Helper()
	testprocess.Eventually(t, "everything is released", func() error {
		if s := a.Stats(); s != (Stats{FreeSlots: a.Limits().Slots}) {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

// A smaller quota applies to new requests. Acquired slots stay valid.
func TestAdmission_SlotsAndQuotasCanBeResized(t *testing.T) {
	slots, conns := oneSlot(2)
	slots.resize(2)
	if !slots.tryAcquire(conns[0]) || !slots.tryAcquire(conns[1]) {
		t.Fatal("there should be two free slots")
	}
	slots.resize(1)
	slots.release()
	if slots.tryAcquire(conns[0]) {
		t.Error("acquired a second slot after shrinking to one")
	}
	slots.release()
	if !slots.tryAcquire(conns[0]) {
		t.Error("the slot is not free")
	}
	b := newQuota(10)
	if !b.tryAcquire(8) {
		t.Fatal("could not acquire 8 of 10")
	}
	b.resize(4)
	if b.release(4); b.tryAcquire(1) {
		t.Error("acquired beyond the smaller limit")
	}
	b.resize(5)
	if !b.tryAcquire(1) {
		t.Error("could not acquire up to the limit")
	}
}
