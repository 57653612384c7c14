// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"
)

// Writes never pause, so some cursor always has events.
func TestProgress_IsNeverBelowADeliveredEvent(t *testing.T) {
	h, random := open(t, nil), rand.New(rand.NewPCG(1, 2))
	g := h.hub.Group()
	defer g.Close()
	keys := []string{"a", "b", "c"}
	for _, k := range keys {
		g.Watch(key(k), 0)
	}
	var delivered int64
	for range 50 {
		g.RequestProgress()
		for takes := 0; ; takes++ {
			if takes > 10*len(keys) {
				t.Fatalf("no notification after %d deliveries", takes)
			}
			for range 1 + random.IntN(4) {
				h.write(keys[random.IntN(len(keys))] + "=v")
			}
			h.waitIdle()
			d, ok := g.Take()
			if n := len(d.Events); n > 0 {
				delivered = max(delivered, d.Events[n-1].Revision)
			}
			if !ok || d.Cursor != nil {
				continue
			}
			if d.Revision < delivered {
				t.Fatalf("progress %d after an event of revision %d", d.Revision, delivered)
			}
			break
		}
	}
}

func TestProgress_ArrivesWhenTheCursorInTheFutureIsClosed(t *testing.T) {
	h := open(t, nil)
	g := h.hub.Group()
	defer g.Close()
	g.Watch(key("a"), 0)
	future := g.Watch(key("b"), 1000)
	g.RequestProgress()
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if d, err := g.Next(short); err == nil {
		t.Fatalf("got %v before the start of a cursor", d)
	}

	future.Close()

	if d, err := g.Next(testContext(t)); err != nil || d.Cursor != nil || d.Revision != 1 {
		t.Fatalf("got %v, %v, want progress at revision 1", d, err)
	}
}

func TestProgress_IsNeverBelowThatOfACursor(t *testing.T) {
	h := open(t, nil)
	g := h.hub.Group()
	defer g.Close()
	quiet := g.Watch(key("quiet"), 0)
	g.Watch(key("busy"), 0)
	g.RequestProgress()
	h.write("busy=v")
	h.waitIdle()
	told, synced := quiet.Progress()
	for range 10 {
		if d, ok := g.Take(); ok && d.Cursor == nil {
			if !synced || d.Revision < told {
				t.Errorf("progress %d after a cursor's %d (synced: %t)", d.Revision, told, synced)
			}
			return
		}
	}
	t.Error("no notification")
}
