// SPDX-License-Identifier: Apache-2.0

//go:build integration

package crash

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// historyCheck compares a member's data with the history, and finds out which
// operations with unknown outcome were applied. No writer may run meanwhile.
type historyCheck struct {
	history *history
	writers []*writer
	client  *clientv3.Client

	model            model // at the revision replayed last
	applied, dropped int   // operations with unknown outcome
	events           int   // received from the watch
}

func (c *historyCheck) run(ctx context.Context, rng *rand.Rand) error {
	now, err := c.client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return err
	}
	current := now.Header.Revision
	if current < c.history.newest {
		return fmt.Errorf("the member is at revision %d, but acknowledged revision %d", current, c.history.newest)
	}
	first, err := c.firstRevision(ctx)
	if err != nil {
		return err
	}
	past := first + rng.Int64N(current-first+1)
	then, err := c.replay(ctx, first, current, past)
	if err != nil {
		return err
	}
	if err := c.model.compare(now.Kvs); err != nil {
		return fmt.Errorf("at the current revision %d: %w", current, err)
	}
	old, err := c.client.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(past))
	if err != nil {
		return fmt.Errorf("read at revision %d: %w", past, err)
	}
	if err := then.compare(old.Kvs); err != nil {
		return fmt.Errorf("at revision %d of %d: %w", past, current, err)
	}
	if err := c.checkLeases(ctx); err != nil {
		return err
	}
	for _, w := range c.writers {
		if w.unknown != nil {
			c.dropped++
			w.unknown = nil
		}
	}
	c.history.newest, c.history.checked = current, current
	return nil
}

// firstRevision returns where the member's history begins: at 1, or at the last
// compaction, whose outcome may have been unknown.
func (c *historyCheck) firstRevision(ctx context.Context) (int64, error) {
	var compacted int64
	_, err := c.client.Get(ctx, "w", clientv3.WithRev(1))
	switch {
	case errors.Is(err, rpctypes.ErrCompacted):
		r := <-c.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
		compacted = r.CompactRevision
	case err != nil:
		return 0, err
	}
	known := compacted == c.history.compacted
	for _, w := range c.writers {
		if d := w.unknown; d != nil && d.kind == compact && !known && d.revision == compacted {
			known = true
			c.history.compacted = compacted
			c.resolve(w, 0)
		}
	}
	if !known {
		return 0, fmt.Errorf("compacted at %d, want %d", compacted, c.history.compacted)
	}
	return max(compacted, 1), nil
}

// replay applies all operations to the model and compares the events of each
// revision from first on. It returns the model as of revision past.
func (c *historyCheck) replay(ctx context.Context, first, current, past int64) (then model, err error) {
	c.model = model{}
	for rev := int64(2); rev < first; rev++ {
		c.model.apply(c.history.operations[rev], rev) // was checked before the compaction
	}
	if past == 1 {
		then = model{}
	}
	next := max(first, 2)
	err = c.watchRevisions(ctx, next, current, func(rev int64, events []*clientv3.Event) error {
		if rev != next {
			return fmt.Errorf("the watch continues at revision %d, want %d", rev, next)
		}
		next++
		if err := c.replayRevision(rev, events); err != nil {
			return fmt.Errorf("revision %d: %w", rev, err)
		}
		if rev == past {
			then = maps.Clone(c.model)
		}
		return nil
	})
	return then, err
}

func (c *historyCheck) replayRevision(rev int64, events []*clientv3.Event) error {
	c.events += len(events)
	op := c.history.operations[rev]
	if op == nil {
		w := c.writerOf(string(events[0].Kv.Key))
		if w == nil || w.unknown == nil {
			return fmt.Errorf("%s %s: no writer sent this", events[0].Type, describe(events[0].Kv))
		}
		op = w.unknown
		c.history.operations[rev] = op
		c.resolve(w, rev)
	}
	if err := sameEvents(events, c.model.apply(op, rev)); err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

// resolve records that a writer's operation with unknown outcome was applied.
func (c *historyCheck) resolve(w *writer, rev int64) {
	w.apply(w.unknown, rev)
	w.unknown = nil
	c.applied++
}

func (c *historyCheck) writerOf(key string) *writer {
	for _, w := range c.writers {
		if strings.HasPrefix(key, fmt.Sprintf("w%d/", w.id)) {
			return w
		}
	}
	return nil
}

// watchRevisions calls each with the events of every revision from first to
// current.
func (c *historyCheck) watchRevisions(ctx context.Context, first, current int64, each func(int64, []*clientv3.Event) error) error {
	if first > current {
		return nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for r := range c.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(first)) {
		if err := r.Err(); err != nil {
			return fmt.Errorf("watch from revision %d: %w", first, err)
		}
		for rest := r.Events; len(rest) > 0; {
			rev := rest[0].Kv.ModRevision
			n := slices.IndexFunc(rest, func(e *clientv3.Event) bool { return e.Kv.ModRevision != rev })
			if n < 0 {
				n = len(rest)
			}
			if err := each(rev, rest[:n]); err != nil {
				return err
			}
			rest = rest[n:]
			if rev == current {
				return nil
			}
		}
	}
	return fmt.Errorf("the watch ended before revision %d: %w", current, ctx.Err())
}

// checkLeases compares the leases and their keys. It also resolves grants, and
// revocations of leases without keys, which make no events.
func (c *historyCheck) checkLeases(ctx context.Context) error {
	list, err := c.client.Leases(ctx)
	if err != nil {
		return err
	}
	have := map[int64]bool{}
	for _, f := range list.Leases {
		have[int64(f.ID)] = true
	}
	for _, w := range c.writers {
		if d := w.unknown; d != nil && (d.kind == grant && have[d.lease] || d.kind == revoke && len(d.keys) == 0 && !have[d.lease]) {
			c.resolve(w, 0)
		}
		for id := range w.leases {
			if err := c.checkLease(ctx, id); err != nil {
				return err
			}
			delete(have, id)
		}
	}
	for id := range have {
		return fmt.Errorf("lease %x: no writer has it", id)
	}
	return nil
}

func (c *historyCheck) checkLease(ctx context.Context, id int64) error {
	r, err := c.client.TimeToLive(ctx, clientv3.LeaseID(id), clientv3.WithAttachedKeys())
	if err != nil {
		return fmt.Errorf("lease %x: %w", id, err)
	}
	var keys []string
	for _, k := range r.Keys {
		keys = append(keys, string(k))
	}
	slices.Sort(keys)
	if r.GrantedTTL != leaseTTL || r.TTL <= 0 || !slices.Equal(keys, c.model.attachedTo(id)) {
		return fmt.Errorf("lease %x: TTL %d of %d s, keys %q, want %d s, keys %q",
			id, r.TTL, r.GrantedTTL, keys, leaseTTL, c.model.attachedTo(id))
	}
	return nil
}

// TestHistoryCheck_FindsLostWrites shows that the check detects each kind of
// error, by changing either the history or the member's data behind its back.
func TestHistoryCheck_FindsLostWrites(t *testing.T) {
	for name, c := range map[string]struct {
		tamper func(*checkFixture)
		want   string
	}{
		"no error": {func(*checkFixture) {}, ""},
		"a lost write at the end": {func(f *checkFixture) {
			f.must(f.history.acknowledge(f.newPut(1), f.history.newest+1, f.history.newest))
		}, "but acknowledged revision"},
		"another write in its place": {func(f *checkFixture) {
			op := f.newPut(1)
			f.putUnrecorded(1)
			op.value.id++
			f.must(f.history.acknowledge(op, f.history.newest+1, f.history.newest))
		}, "have \"w0/k0\""},
		"a write that no writer sent": {func(f *checkFixture) { f.putUnrecorded(1) }, "no writer sent this"},
		"half a transaction": {func(f *checkFixture) {
			f.writer.unknown = &operation{kind: putTwo, keys: []string{"w0/k0", "w0/q0"}, value: value{id: 1 << 32}}
			f.putUnrecorded(1)
		}, "1 events, want 2"},
		"an applied write of unknown outcome": {func(f *checkFixture) {
			f.writer.unknown = f.newPut(1)
			f.putUnrecorded(1)
		}, ""},
		"a write of unknown outcome applied twice": {func(f *checkFixture) {
			f.writer.unknown = f.newPut(1)
			f.putUnrecorded(1)
			f.putUnrecorded(1)
		}, "no writer sent this"},
		"a lost lease": {func(f *checkFixture) { f.writer.leases[0x77] = true }, "lease 77"},
		"a compaction that no writer sent": {func(f *checkFixture) {
			_, err := f.client.Compact(f.ctx, 5)
			f.must(err)
		}, "compacted at 5, want 0"},
	} {
		t.Run(name, func(t *testing.T) {
			f := newCheckFixture(t)
			defer f.client.Close()
			f.must(f.check())
			c.tamper(f)
			err := f.check()
			if c.want == "" && err == nil {
				return
			}
			if c.want == "" || err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("check: %v, want %q", err, c.want)
			}
		})
	}
}

// checkFixture is a member and a writer whose history matches it, until a test
// changes one of them.
type checkFixture struct {
	t       *testing.T
	ctx     context.Context
	client  *clientv3.Client
	history *history
	writer  *writer
	rng     *rand.Rand
}

func newCheckFixture(t *testing.T) *checkFixture {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	rng := newRand(t)
	m := newMember(t)
	m.Start(t)
	f := &checkFixture{
		t: t, ctx: ctx, client: m.Client(t),
		history: newHistory(), writer: newWriter(0, rng, 100, false), rng: rng,
	}
	for range 100 {
		f.must(f.writer.sendNext(ctx, f.client, f.history))
	}
	return f
}

func (f *checkFixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *checkFixture) check() error {
	return (&historyCheck{history: f.history, writers: []*writer{f.writer}, client: f.client}).run(f.ctx, f.rng)
}

// newPut returns a put of a fixed key.
func (f *checkFixture) newPut(id uint64) *operation {
	return &operation{kind: put, keys: []string{"w0/k0"}, value: value{id: id << 32}}
}

// putUnrecorded sends a put that the history does not record.
func (f *checkFixture) putUnrecorded(id uint64) {
	f.t.Helper()
	_, err := f.newPut(id).send(f.ctx, f.client, nil)
	f.must(err)
}
