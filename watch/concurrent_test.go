// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cleatd/cleat/kv"
)

// observation contains the events that one cursor has returned.
type observation struct {
	keys        kv.Range
	start, last int64
	texts       []string
}

// reader opens one cursor after another while the model writes. Each starts
// after the last one, at the compaction that ended it, or at the current
// revision.
type reader struct {
	fixture      *fixture
	random       *rand.Rand
	observations []observation
	refused      int
}

func (r *reader) run(ctx context.Context, keys func(*rand.Rand) kv.Range) error {
	for from := int64(1); ctx.Err() == nil; {
		s := observation{keys: keys(r.random)}
		c := r.fixture.hub.Watch(s.keys, from)
		s.start, s.last = c.start, c.start-1
		err := r.take(ctx, c, &s)
		c.Close()
		r.observations = append(r.observations, s)
		var compacted *CompactedError
		switch {
		case errors.As(err, &compacted):
			r.refused++
			from = compacted.Revision
		case err != nil && !errors.Is(err, context.Canceled):
			return err
		default:
			from = []int64{0, s.last + 1}[r.random.IntN(2)]
		}
	}
	return nil
}

// take reads some batches, and sometimes pauses until many events have
// happened.
func (r *reader) take(ctx context.Context, c *Cursor, s *observation) error {
	for range r.random.IntN(50) {
		if r.random.IntN(20) == 0 {
			if err := r.fixture.store.Wait(ctx, s.last+r.random.Int64N(200)); err != nil {
				return err
			}
		}
		b, err := c.Next(ctx)
		if err != nil {
			return err
		}
		for _, e := range b.Events {
			s.texts = append(s.texts, show(e))
		}
		s.last = b.Revision
	}
	return nil
}

// compare compares an observation with all events.
func (m *model) compare(s observation) {
	m.t.Helper()
	var want []string
	for _, e := range m.events {
		if e.rev >= s.start && e.rev <= s.last && within(s.keys, e.key) {
			want = append(want, e.text)
		}
	}
	if !slices.Equal(s.texts, want) {
		m.t.Errorf("%+v from %d to %d returned %d events, want %d", s.keys, s.start, s.last, len(s.texts), len(want))
	}
}

// TestWatchEvents_MatchConcurrentWrites runs readers and a writer concurrently.
func TestWatchEvents_MatchConcurrentWrites(t *testing.T) {
	m := newModel(t, 11)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	readers := make([]*reader, 8)
	failed := make(chan error, len(readers))
	var running sync.WaitGroup
	for i := range readers {
		r := &reader{fixture: m.fixture, random: rand.New(rand.NewPCG(uint64(i), 4))}
		readers[i] = r
		running.Go(func() {
			failed <- r.run(ctx, func(random *rand.Rand) kv.Range { return (&model{random: random}).keys() })
		})
	}
	for i := range 4000 {
		m.change()
		if i%500 == 499 {
			m.compactSome()
		}
		if i%10 == 0 {
			m.waitIdle() // so that the readers can almost keep up
		}
	}
	cancel()
	running.Wait()
	given, refused := 0, 0
	for _, r := range readers {
		if err := <-failed; err != nil {
			t.Error(err)
		}
		for _, s := range r.observations {
			m.compare(s)
			given += len(s.texts)
		}
		refused += r.refused
	}
	if given < 1000 {
		t.Errorf("only %d events were returned", given)
	}
	t.Logf("%d events were returned, %d cursors refused", given, refused)
	m.wantFree()
}
