// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"errors"
	"fmt"
	"testing"
)

func TestGroup_CloseWakesNext(t *testing.T) {
	h := open(t, nil)
	g := h.hub.Group()
	c := g.Watch(key("k"), 0)
	result := make(chan error)
	go func() { _, err := g.Next(testContext(t)); result <- err }()
	g.Close()
	g.Close()
	if err := <-result; !errors.Is(err, ErrClosed) {
		t.Errorf("got %v", err)
	}
	c.Close()
	g.RequestProgress()
	wantEnd(t, g.Watch(key("k"), 0), ErrClosed)
	h.wantFree()
}

func TestGroup_LeavesALargeRevisionInTheStoreOnlyOnRequest(t *testing.T) {
	h := open(t, nil)
	puts := make([]string, maxRevisionEvents+1)
	for i := range puts {
		puts[i] = fmt.Sprintf("k%d=v", i)
	}
	rev := h.write(puts...)
	h.waitIdle()
	plain, leaving := h.hub.Group(), h.hub.StreamingGroup()
	for g, want := range map[*Group]int{plain: len(puts), leaving: 1} {
		g.Watch(everything, rev)
		d, err := g.Next(testContext(t))
		if err != nil || len(d.Events) != want || (d.Events[0].Record == nil) != (g == leaving) {
			t.Errorf("got %d events, want %d: %v", len(d.Events), want, err)
		}
		g.Close()
	}
}
