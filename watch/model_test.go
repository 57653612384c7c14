// SPDX-License-Identifier: Apache-2.0

package watch

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/unraced"
)

// modelEvent is an event in the model.
type modelEvent struct {
	rev      int64
	key      string
	text     string
	previous string // the previous value, "" if there was none
}

// model writes at random and remembers all events.
type model struct {
	*fixture
	random    *rand.Rand
	live      map[string]string
	events    []modelEvent
	rev       int64
	compacted int64
	value     int
}

// tight sets limits so low that cursors often fall behind and read the history.
func tight(h *Hub) {
	h.limits = limits{events: 12, bytes: 3000, total: 8000, batch: 500, scanRevisions: 9, attachDistance: 4}
}

func newModel(t *testing.T, seed uint64) *model {
	h := openStore(t, kv.Options{Dir: "store", FS: vfs.NewMem(), EventCacheBytes: 3000, LargeDeleteBytes: int(seed % 2 * 80)}, tight)
	return &model{fixture: h, random: rand.New(rand.NewPCG(seed, 2)), live: make(map[string]string), rev: 1, compacted: -1}
}

// name returns a key; some keys are prefixes of others.
func (m *model) name() string { return []string{"a", "a/b", "a/c", "b", "b/", "c"}[m.random.IntN(6)] }

// change writes one transaction with several keys.
func (m *model) change() {
	b := m.store.NewBatch()
	defer b.Close()
	txn := b.Begin()
	touched := make(map[string]bool)
	for range 1 + m.random.IntN(5) {
		k := m.name()
		old := m.live[k]
		switch {
		case touched[k]:
			continue
		case m.random.IntN(4) > 0:
			m.value++
			v := fmt.Sprintf("%d%0*d", m.value, m.random.IntN(200), 0)
			txn.Put([]byte(k), []byte(v), 0)
			m.live[k] = v
			m.events = append(m.events, modelEvent{m.rev + 1, k, fmt.Sprintf("%d %s=%s", m.rev+1, k, v), old})
		case old != "":
			txn.DeleteKeys(key(k), nil)
			delete(m.live, k)
			m.events = append(m.events, modelEvent{m.rev + 1, k, fmt.Sprintf("%d -%s", m.rev+1, k), old})
		}
		touched[k] = true
	}
	m.rev = txn.End()
	m.commit(b)
}

// compactSome compacts, mostly recent history, and sometimes waits until it is
// deleted.
func (m *model) compactSome() {
	rev := m.rev - m.random.Int64N(30)
	if rev <= m.compacted || rev < 1 {
		return
	}
	b := m.store.NewBatch()
	defer b.Close()
	done, err := b.Compact(rev)
	if err != nil {
		m.t.Fatal(err)
	}
	m.commit(b)
	m.compacted = rev
	if m.random.IntN(2) == 0 {
		<-done
	}
}

// expectation is a cursor with the events that it has to return.
type expectation struct {
	cursor *Cursor
	keys   kv.Range
	start  int64
	given  int64 // all events up to it were returned
	at     int   // index in model.events; earlier events were returned or do not match
}

func (m *model) keys() kv.Range {
	switch m.random.IntN(5) {
	case 0:
		return everything
	case 1:
		return kv.Range{Key: []byte(m.name()), End: []byte{0}}
	case 2:
		return prefix(m.name())
	}
	return key(m.name())
}

func (m *model) start() int64 {
	switch m.random.IntN(4) {
	case 0:
		return 0
	case 1:
		return m.rev + 1 + m.random.Int64N(20)
	}
	return 1 + m.random.Int64N(m.rev+1)
}

func (m *model) watch(g *Group, keys kv.Range, from int64) *expectation {
	v := &expectation{keys: keys, start: from}
	if from == 0 {
		v.start = m.rev + 1
	}
	v.given = v.start - 1
	v.cursor = g.Watch(keys, from)
	return v
}

// wanted advances at to the next matching event and returns it.
func (v *expectation) wanted(events []modelEvent) *modelEvent {
	for ; v.at < len(events); v.at++ {
		if e := &events[v.at]; e.rev >= v.start && within(v.keys, e.key) {
			return e
		}
	}
	return nil
}

func within(r kv.Range, k string) bool {
	switch {
	case len(r.End) == 0:
		return k == string(r.Key)
	case string(r.End) == "\x00":
		return k >= string(r.Key)
	}
	return k >= string(r.Key) && k < string(r.End)
}

// reached notes that all events up to a revision were returned.
func (m *model) reached(v *expectation, rev int64) {
	m.t.Helper()
	v.given = max(v.given, rev)
	if e := v.wanted(m.events); e != nil && e.rev <= rev {
		m.t.Fatalf("%+v reported progress %d without %s", v, rev, e.text)
	}
}

// accept compares a delivery with the model.
func (m *model) accept(v *expectation, d Delivery) {
	m.t.Helper()
	for _, e := range d.Events {
		want := v.wanted(m.events)
		if want == nil || show(e) != want.text {
			m.t.Fatalf("%+v returned %s; want %+v", v, show(e), want)
		}
		v.at++
		m.comparePrevious(e, want)
	}
	if last := d.Events[len(d.Events)-1].Revision; last > d.Revision {
		m.t.Fatalf("an event of revision %d in a batch up to %d", last, d.Revision)
	}
	m.reached(v, d.Revision) // also detects a revision that was split
}

func (m *model) comparePrevious(e *Event, want *modelEvent) {
	m.t.Helper()
	if m.random.IntN(3) > 0 {
		return
	}
	p, err := e.Previous()
	if err != nil {
		m.t.Fatal(err)
	}
	if got := string(p.Value()); got != want.previous && (p != nil || e.Revision-1 >= m.compacted) {
		m.t.Fatalf("before %s there was %q; want %q (compacted %d)", want.text, got, want.previous, m.compacted)
	}
}

// refused checks that a cursor was closed for a valid reason.
func (m *model) refused(v *expectation, err error) {
	m.t.Helper()
	var compacted *CompactedError
	if !errors.As(err, &compacted) || !errors.Is(err, kv.ErrCompacted) || compacted.Revision != m.compacted {
		m.t.Fatalf("%+v ended with %v; compacted %d", v, err, m.compacted)
	}
	if v.given+1 >= m.compacted {
		m.t.Fatalf("%+v ended by a compaction of %d, which took nothing from it", v, m.compacted)
	}
}

// client is a group of cursors, as a client has.
type client struct {
	group    *Group
	expected map[*Cursor]*expectation
	asked    int64 // revision at which progress was requested; zero: not requested
	tally    *tally
}

type tally struct{ batches, refusals, behind, responses int }

// serve takes at most n deliveries.
func (a *client) serve(m *model, n int) (idle bool) {
	m.t.Helper()
	for range n {
		d, ok := a.group.Take()
		v := a.expected[d.Cursor]
		switch {
		case !ok:
			select {
			case <-a.group.Ready():
				return false
			default:
				return true
			}
		case d.Cursor == nil:
			a.responded(m, d.Revision)
		case v == nil:
			m.t.Fatalf("a delivery for a cursor that was closed: %v", d)
		case d.Err != nil:
			m.refused(v, d.Err)
			delete(a.expected, d.Cursor)
			a.tally.refusals++
		default:
			m.accept(v, d)
			a.tally.batches++
		}
	}
	return false
}

func (a *client) responded(m *model, rev int64) {
	m.t.Helper()
	if a.asked == 0 || rev < a.asked {
		m.t.Fatalf("progress %d; requested at %d", rev, a.asked)
	}
	for _, v := range a.expected {
		m.reached(v, rev)
	}
	a.asked = 0
	a.tally.responses++
}

// act does something random with the cursors.
func (a *client) act(m *model) {
	m.t.Helper()
	var v *expectation // any of them
	for _, v = range a.expected {
		break
	}
	switch m.random.IntN(8) {
	case 0:
		if len(a.expected) < 12 {
			v = m.watch(a.group, m.keys(), m.start())
			a.expected[v.cursor] = v
		}
	case 1:
		if v != nil {
			a.reopen(m, v)
		}
	case 2:
		if v != nil {
			rev, _ := v.cursor.Progress()
			m.reached(v, rev)
		}
	case 3:
		if a.asked == 0 {
			a.asked = m.rev
			a.group.RequestProgress()
		}
	default:
		a.serve(m, m.random.IntN(40))
	}
}

// reopen closes a cursor and often opens another at its position.
func (a *client) reopen(m *model, v *expectation) {
	v.cursor.Close()
	delete(a.expected, v.cursor)
	if m.random.IntN(3) > 0 {
		next := m.watch(a.group, v.keys, v.given+1)
		a.expected[next.cursor] = next
	}
}

func (a *client) countBehind(h *Hub) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range a.expected {
		if c.set == nil {
			a.tally.behind++
		}
	}
}

// TestWatchEvents_MatchTheModel uses cursors at random, pauses some of them for
// long, and compares each delivery with the model.
func TestWatchEvents_MatchTheModel(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	var sum tally
	for seed := range uint64(100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { history(t, seed, &sum) })
	}
	if sum.batches == 0 || sum.refusals == 0 || sum.behind == 0 || sum.responses == 0 {
		t.Errorf("an operation was never run: %+v", sum)
	}
	t.Logf("%+v", sum)
}

func history(t *testing.T, seed uint64, sum *tally) {
	m := newModel(t, seed)
	clients := make([]*client, 4)
	for i := range clients {
		clients[i] = &client{group: m.hub.Group(), expected: make(map[*Cursor]*expectation), tally: sum}
	}
	for range 1500 {
		switch n := m.random.IntN(20); {
		case n < 10:
			m.change()
		case n == 10 && m.random.IntN(8) == 0:
			m.compactSome()
		default:
			// The first is served often and the last rarely.
			clients[min(m.random.IntN(5)*m.random.IntN(5)/4, 3)].act(m)
		}
	}
	for _, a := range clients {
		a.countBehind(m.hub)
	}
	m.waitIdle()
	for _, a := range clients {
		for !a.serve(m, 1) {
		}
		for _, v := range slices.Collect(maps.Values(a.expected)) {
			if e := v.wanted(m.events); e != nil {
				t.Errorf("%+v never returned %s", v, e.text)
			}
		}
		a.group.Close()
	}
	m.wantFree()
}

// wantFree checks that the hub uses no memory without watchers.
func (h *fixture) wantFree() {
	h.t.Helper()
	h.hub.mu.Lock()
	defer h.hub.mu.Unlock()
	if hub := h.hub; hub.pendingBytes != 0 || hub.withPending.Len() != 0 || len(hub.groups) != 0 ||
		len(hub.progressWaiters) != 0 || len(hub.index.keys) != 0 || hub.index.ranges != nil {
		h.t.Errorf("left behind: %d bytes, groups %v, index %+v", hub.pendingBytes, hub.groups, hub.index)
	}
}
