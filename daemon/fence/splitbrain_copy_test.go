// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

// A reload starts the next probe at once, while a removed member has yet to exit.
func TestOtherClusters_TwoProbesAtOnceProveNoCopy(t *testing.T) {
	const removed = 2
	store, err := kv.Open(kv.Options{Dir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	leases, err := lease.Load(state.LeaseReader(store), prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	machine := state.New(state.Config{Store: store, Leases: leases, Logger: slog.New(slog.DiscardHandler)})
	removal := state.MemberRemoveCommand(cluster.Root, removed)
	machine.Apply([]state.Entry{{Index: 1, Term: 1, Commands: [][]byte{removal}}})
	p := &prober{Detector: NewDetector(cluster.View{Machine: machine}, DetectorConfig{})}
	synctest.Test(t, func(t *testing.T) {
		isCopy := func() bool { return p.servesAsCopy(t.Context(), removed, "two:2380") }
		for range 2 {
			if isCopy() {
				t.Error("it was taken for a copy at once")
			}
		}
		time.Sleep(probeInterval) // on the bubble's clock
		if !isCopy() {
			t.Error("it was not taken for a copy")
		}
	})
}
