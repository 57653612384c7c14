// SPDX-License-Identifier: Apache-2.0

//go:build integration

package life

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testca"
)

var (
	duration = flag.Duration("for", 30*time.Minute, "how long to draw events")
	seed     = flag.Uint64("seed", 0, "the seed of the events; 0 takes a random one")
	script   = flag.String("events", "", "the events to run after the first upgrade, such as kill/leader,drill/latest")
)

// patience is how long any step may take. Only a loaded machine needs that long.
const patience = 3 * time.Minute

func TestLife_KeepsAllRules(t *testing.T) {
	l := newLife(t)
	l.install()
	l.awaitClients()
	began := time.Now()
	// The upgrade comes first, because the faults of the previous version cannot be fixed.
	l.live(findEvent(t, "upgrade/rolling"))
	l.awaitIntrudersReported()
	l.addTeam()
	for name := range strings.FieldsFuncSeq(*script, func(r rune) bool { return r == ',' }) {
		l.live(findEvent(t, name))
	}
	if *script != "" {
		return
	}
	// The first round is completed even on a slow machine, so that each life has every kind.
	all := newDeck(l.seed, kinds)
	for drawn := 0; drawn < len(kinds) || time.Since(began) < *duration*3/4; drawn++ {
		l.live(all.draw())
	}
	// A restart hides a leak, so no event of the last quarter restarts a process of cleat.
	l.usage.calmFrom = len(l.usage.samples)
	for calm, from := newDeck(l.seed, harmlessKinds()), time.Now(); time.Since(from) < *duration/4; {
		l.live(calm.draw())
	}
	l.checkLevels()
	l.checkPruning()
}

// life is the installation. Its fields belong to the test's goroutine, unless they say otherwise.
type life struct {
	t       *testing.T
	seed    uint64
	rng     *rand.Rand
	dir     string
	network string // the first three bytes of its addresses
	hosts   int    // the addresses that were given out
	began   time.Time

	corp         *testca.Cert // the outside CA
	recipient    string
	members      []*machine
	site, agent  *machine
	floating     *floatingAddress // nil unless a second site may take over
	follow       *service
	prometheus   *prometheus
	kubernetes   *kubernetes
	oldestFormat uint32 // the data format that the previous version supports

	clients   clients
	intruders intruders
	usage     usage

	access       *accessFile // nil until the upgrade
	voters       int         // the setting
	corruptions  int
	rotating     bool
	healthySince time.Time
	events       []string

	endpoints  atomic.Pointer[[]string] // of the members
	siteHost   atomic.Pointer[string]   // changes only while clients.restoring is held
	background sync.WaitGroup

	mu     sync.Mutex
	counts map[string]int64 // under mu; the figures of the summary
}

func newLife(t *testing.T) *life {
	l := &life{t: t, seed: *seed, began: time.Now(), counts: map[string]int64{}}
	if l.seed == 0 {
		l.seed = 1 + rand.Uint64N(1e9)
	}
	l.rng = rand.New(rand.NewPCG(l.seed, 0))
	dir, err := os.MkdirTemp("", "life") // the path of t.TempDir may be too long for a socket
	l.must(err)
	l.dir = dir
	t.Cleanup(l.finish)
	l.must(os.Mkdir(l.path("tmp"), 0o700))
	l.reserveNetwork()
	l.logf("seed %d, addresses %s.0/24, files in %s", l.seed, l.network, l.dir)
	return l
}

// live runs an event, and returns when the cluster has been healthy for a while.
func (l *life) live(e event) {
	l.logf("event %d: %s", len(l.events)+1, e.name)
	l.events = append(l.events, e.name)
	e.run(l)
	l.count("events: "+e.name, 1)
	l.awaitHealthy()
	if !e.harmless { // otherwise observe also finds the alerts that fired during the event and the wait
		l.healthySince = time.Now()
	}
	l.observe()
}

// finish runs after all processes have stopped.
func (l *life) finish() {
	l.background.Wait()
	var summary strings.Builder
	for _, name := range slices.Sorted(maps.Keys(l.counts)) {
		fmt.Fprintf(&summary, "%9d  %s\n", l.counts[name], name)
	}
	l.logf("seed %d, %d events\n%s\n%s", l.seed, len(l.events), &summary, l.usage.summary())
	if l.t.Failed() {
		l.logf("FAILED with -seed %d after the events %s\nThe logs and the data are in %s",
			l.seed, strings.Join(l.events, ","), l.dir)
		return
	}
	l.must(os.RemoveAll(l.dir))
}

func (l *life) path(names ...string) string { return filepath.Join(l.dir, filepath.Join(names...)) }

func (l *life) writeFile(name, text string) string {
	return testca.Write(l.t, l.path(name), []byte(text))
}

// logf prints the time of day, by which a line is found in the logs of the programs.
func (l *life) logf(format string, args ...any) {
	fmt.Fprintf(l.t.Output(), "%s %s\n", time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

func (l *life) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatalf("%s %v", time.Now().Format(time.TimeOnly), err)
	}
}

// violated reports a broken rule, if there is one, from any goroutine. The next wait stops the test.
func (l *life) violated(who string, err error) {
	l.t.Helper()
	if err != nil && !l.t.Failed() {
		l.t.Errorf("%s %s: %v", time.Now().Format(time.TimeOnly), who, err)
	}
}

// count adds to a figure of the summary, from any goroutine.
func (l *life) count(name string, n int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts[name] += n
}

func (l *life) counted() map[string]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.counts)
}

// await polls until try succeeds. It polls slowly, because most attempts start a process.
func (l *life) await(what string, try func() error) {
	l.t.Helper()
	poll := time.NewTicker(time.Second)
	defer poll.Stop()
	for deadline := time.Now().Add(patience); !l.t.Failed(); <-poll.C {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			l.must(fmt.Errorf("%s: not within %v: %w", what, patience, err))
		}
	}
	l.t.FailNow()
}

// requestTimeout limits one request, or one step of a client.
const requestTimeout = 10 * time.Second

// repeat runs the step of a client in the background, until the test ends or fails. Its result
// stops the client earlier, and waits for the step in flight.
func (l *life) repeat(interval time.Duration, step func(context.Context)) (stop func()) {
	running, cancel := context.WithCancel(l.t.Context())
	stopped := make(chan struct{})
	l.background.Go(func() {
		defer close(stopped)
		pace := time.NewTicker(interval)
		defer pace.Stop()
		for ; running.Err() == nil && !l.t.Failed(); <-pace.C {
			ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
			step(ctx)
			cancel()
		}
	})
	return func() {
		cancel()
		<-stopped
	}
}

// awaitRequest is await for an attempt that sends requests.
func (l *life) awaitRequest(what string, try func(context.Context) error) {
	l.t.Helper()
	l.await(what, func() error {
		ctx, cancel := context.WithTimeout(l.t.Context(), requestTimeout)
		defer cancel()
		return try(ctx)
	})
}
