// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testcluster"
)

func TestKill_LosesNoWrite(t *testing.T) {
	for name, c := range map[string]struct {
		flags   []string
		kills   int
		writers func(*rand.Rand) []*writer
		longest time.Duration // between the first response to each writer and the kill
	}{
		"whole history":               {kills: *kills - *kills/2, writers: smallWriters, longest: 300 * time.Millisecond},
		"compaction and large values": {kills: *kills / 2, writers: largeWriters, longest: time.Second},
		"log in boltdb":               {kills: *kills / 5, writers: largeWriters, longest: time.Second, flags: []string{"--raft-log=boltdb"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rng := newRand(t)
			s := &scenario{member: newMember(t, c.flags...), history: newHistory(), writers: c.writers(rng), rng: rng}
			for run := range c.kills {
				if !s.runAndKill(t, c.longest) {
					t.Fatalf("in run %d", run)
				}
			}
			s.finish(t)
		})
	}
}

// smallWriters returns writers of many small values that keep the whole
// history.
func smallWriters(rng *rand.Rand) []*writer {
	var writers []*writer
	for id := range 6 {
		writers = append(writers, newWriter(id, rand.New(rand.NewPCG(rng.Uint64(), 0)), 200, false))
	}
	return writers
}

// largeWriters returns writers that fill the log fast, so that kills hit
// flushes, snapshots and the truncation of the log. One of them compacts.
func largeWriters(rng *rand.Rand) []*writer {
	writers := smallWriters(rng)[:4]
	for _, w := range writers[:2] {
		w.largest = 256 << 10
	}
	writers[3].compacts = true
	return writers
}

// scenario is one member through all its restarts.
type scenario struct {
	member  *testcluster.Member
	history *history
	writers []*writer
	rng     *rand.Rand

	applied, dropped, events int
	startTimes               []time.Duration
}

// runAndKill starts the member, checks the data that the last kill left, and
// kills it again while the writers write.
func (s *scenario) runAndKill(t *testing.T, longest time.Duration) bool {
	t.Helper()
	began := time.Now()
	s.member.Start(t)
	s.startTimes = append(s.startTimes, time.Since(began))
	client := s.member.Client(t)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	c := &historyCheck{history: s.history, writers: s.writers, client: client}
	if err := c.run(ctx, s.rng); err != nil {
		t.Errorf("after %d kills: %v", len(s.startTimes)-1, err)
		return false
	}
	s.applied, s.dropped, s.events = s.applied+c.applied, s.dropped+c.dropped, s.events+c.events

	var killed atomic.Bool
	var started, ended sync.WaitGroup
	errs := make([]error, len(s.writers))
	for i, w := range s.writers {
		started.Add(1)
		first := sync.OnceFunc(started.Done)
		ended.Go(func() {
			defer first() // a writer that fails must not block the kill
			errs[i] = w.run(ctx, client, s.history, &killed, first)
		})
	}
	started.Wait()
	<-time.After(time.Duration(s.rng.Int64N(int64(longest))))
	killed.Store(true)
	s.member.Kill()
	cancel() // pending requests get no response any more
	ended.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Errorf("after %d kills: %v", len(s.startTimes)-1, err)
		return false
	}
	return true
}

// finish checks the data after the last kill and logs a summary.
func (s *scenario) finish(t *testing.T) {
	t.Helper()
	s.member.Start(t)
	client := s.member.Client(t)
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	c := &historyCheck{history: s.history, writers: s.writers, client: client}
	if err := c.run(ctx, s.rng); err != nil {
		t.Fatalf("after the last kill: %v", err)
	}
	slices.Sort(s.startTimes)
	labels, err := os.ReadDir(filepath.Join(s.member.DataDir(), "raft", "labels"))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d kills: all %d acknowledged writes found; of %d with unknown outcome %d were applied; "+
		"%d events replayed; revision %d, compacted at %d, snapshots %v; start time p50 %v, max %v",
		len(s.startTimes), s.history.acknowledgements, s.applied+c.applied+s.dropped+c.dropped, s.applied+c.applied,
		s.events+c.events, s.history.newest, s.history.compacted, labels, s.startTimes[len(s.startTimes)/2], s.startTimes[len(s.startTimes)-1])
	if s.history.acknowledgements < 10*len(s.startTimes) || s.applied+c.applied+s.dropped+c.dropped < len(s.startTimes) {
		t.Error("too few writes were pending at the kills for the test to mean anything")
	}
}

const (
	// directories is the number of data directories whose first start is killed,
	// and maxStartTime the latest time of the kill: about as long as a first
	// start takes.
	directories  = 20
	maxStartTime = 60 * time.Millisecond
)

// TestFirstStart_SurvivesKills kills members before they are ready, some
// several times on the same data directory. The next start must complete
// whatever the killed one left.
func TestFirstStart_SurvivesKills(t *testing.T) {
	rng := newRand(t)
	for _, flag := range []string{"--raft-log=wal", "--raft-log=boltdb"} {
		t.Run(flag, func(t *testing.T) {
			served := 0
			for range directories {
				m := newMember(t, flag)
				for range 1 + rng.IntN(3) {
					if killDuringStart(t, m, rng) {
						served++
					}
				}
				checkServes(t, m)
			}
			t.Logf("%d data directories; %d of the killed starts were ready", directories, served)
		})
	}
}

// killDuringStart kills a starting member and reports whether it was ready by
// then. The member must not exit by itself.
func killDuringStart(t *testing.T, m *testcluster.Member, rng *rand.Rand) bool {
	t.Helper()
	m.Launch(t)
	select {
	case <-time.After(time.Duration(rng.Int64N(int64(maxStartTime)))):
	case <-m.Exited():
		t.Fatal("cleatd does not start on the data of a killed start")
	}
	m.Kill()
	return m.BecomesReady(t)
}

// checkServes starts the member twice and writes to it.
func checkServes(t *testing.T, m *testcluster.Member) {
	t.Helper()
	for i := range 2 {
		m.Start(t)
		client := m.Client(t)
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		r, err := client.Put(ctx, fmt.Sprint(i), "x")
		if err != nil || r.Header.Revision != int64(i+2) {
			t.Errorf("put: %+v, %v", r, err)
		}
		cancel()
		_ = client.Close()
		m.Kill()
	}
}
