// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testcluster"
)

var failovers = flag.Int("failovers", 3, "how often to kill the leader of three members under load")

// TestFailover_LosesNothing kills the leader under load and logs how long no
// write was acknowledged.
func TestFailover_LosesNothing(t *testing.T) {
	c := startCluster(t)
	w, stop := c.startWriters()
	defer stop()
	var pauses []time.Duration
	for range *failovers {
		leader := c.awaitHealthy()
		w.awaitWrites(t, time.Now(), 100)
		killed := time.Now()
		c.members[leader].Kill()
		pauses = append(pauses, w.awaitWrites(t, killed, 200).Round(time.Millisecond))
		c.members[leader].Start(t)
	}
	c.awaitHealthy()
	stop()
	w.checkAcked(c)
	slices.Sort(pauses)
	t.Logf("failover: time without an acknowledged write p50 %v, p99 %v; %d leaders killed, %d writes acknowledged, %d with unknown outcome",
		pauses[len(pauses)/2], pauses[len(pauses)*99/100], len(pauses), len(w.acked), len(w.failures))
}

// TestRollingRestart_FailsNoRequest restarts the members one by one. No request
// of a client may fail, on the sockets or over TLS. Watches see each change
// once, and leases stay alive.
func TestRollingRestart_FailsNoRequest(t *testing.T) {
	c := startSteady(t, [3]string{})
	w, stop := c.startWriters()
	defer stop()
	w.awaitWrites(t, time.Now(), 100)
	leave := c.startMixedClients(w)
	defer leave()
	var stopped []testcluster.Member // copies, which keep the processes that have exited
	var pauses []time.Duration
	t.Cleanup(func() {
		slow := slices.Max(append(pauses, 0)) > 500*time.Millisecond
		if !slow || t.Failed() { // a test that fails shows all logs anyway
			return
		}
		for _, m := range stopped {
			t.Logf("log of %s:\n%s", m.Dir, m.Log())
		}
		for _, m := range c.members {
			t.Logf("log of %s:\n%s", m.Dir, m.Log())
		}
	})
	for range 2 {
		for i, m := range c.members {
			began := time.Now()
			stopped = append(stopped, *m)
			m.Restart(t)
			back := time.Now()
			c.awaitHealthy()
			pauses = append(pauses, w.awaitWrites(t, began, 100).Round(time.Millisecond))
			w.awaitResponsesFrom(t, c.ids[i], back)
		}
	}
	stop()
	output := leave()
	if err := w.err(); err != nil {
		t.Errorf("%d of %d requests failed: %v", len(w.failures), len(w.acked)+len(w.failures), err)
	}
	w.checkAcked(c)
	t.Logf("rolling restart: longest time without an acknowledged write %v, slowest put %v; each member restarted twice during %d puts, %s",
		slices.Max(pauses), slices.Max(w.slowest[:]).Round(time.Millisecond), len(w.acked), output)
	t.Logf("write pause of each restart: %v; slowest put of each writer: %v", pauses, w.slowest)
}
