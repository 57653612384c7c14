// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"testing"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/test/support/unraced"
)

func TestWatch_ChargeCoversAWatcherWithItsMargin(t *testing.T) {
	unraced.Skip(t, "measures memory")
	const watchers, keyBytes = 20_000, 16
	s := startServer(t, nil)
	s.enableAuth(t)
	w := s.watchAs(t, s.asAlice(t)) // root's permits are in no table
	before := reachableAtRest()
	for i := range watchers {
		w.create(key(fmt.Sprintf("a%0*d", keyBytes-1, i)))
	}
	size := (reachableAtRest() - before) / watchers
	const charge = admission.WatcherBytes + admission.WatcherSlotBytes + 2*keyBytes
	t.Logf("a watcher takes %d bytes, and counts %d", size, charge)
	if size*3/2 > charge {
		t.Error("the charge lacks a margin of one half")
	}
}
