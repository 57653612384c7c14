// SPDX-License-Identifier: Apache-2.0

package browse

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"unicode/utf8"

	"github.com/cockroachdb/pebble/v2/vfs"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/kv"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newStore(t testing.TB) *kv.Store {
	t.Helper()
	s, err := kv.Open(kv.Options{Dir: "db", FS: vfs.NewMem(), ValueSeparationBytes: 1})
	must(t, err)
	t.Cleanup(func() { must(t, s.Close()) })
	return s
}

func write(t testing.TB, s *kv.Store, change func(*kv.Txn)) {
	t.Helper()
	b := s.NewBatch()
	defer b.Close()
	txn := b.Begin()
	change(txn)
	txn.End()
	must(t, b.Commit(s.AppliedIndex()+1))
}

func compact(t testing.TB, s *kv.Store, revision int64) <-chan struct{} {
	t.Helper()
	b := s.NewBatch()
	defer b.Close()
	done, err := b.Compact(revision)
	must(t, err)
	must(t, b.Commit(s.AppliedIndex()+1))
	return done
}

// filled returns a store with 3,000 keys of 11 bytes, in three folders.
func filled(t testing.TB) *kv.Store {
	s := newStore(t)
	write(t, s, func(txn *kv.Txn) {
		for i := range 3000 {
			txn.Put(fmt.Appendf(nil, "%d/%04d", i%3, i), []byte("value"), 0)
		}
	})
	return s
}

// collector requests a response at each step, and merges the responses.
type collector struct {
	merged proto.Message
	onStep func() error // may be nil
}

func (c *collector) Step() (bool, error) {
	if c.onStep == nil {
		return true, nil
	}
	return true, c.onStep()
}

func (c *collector) Send(m proto.Message) error {
	if c.merged == nil {
		c.merged = m
	} else {
		proto.Merge(c.merged, m)
	}
	return nil
}

var everything = []kv.Range{PrefixRange(nil)}

func run[R Request](t testing.TB, s *kv.Store, ranges []kv.Range, serve func(*Scan, R) (proto.Message, error), r R, onStep func() error) (proto.Message, error) {
	t.Helper()
	view, err := s.View()
	must(t, err)
	c := &collector{onStep: onStep}
	scan, err := Open(view, ranges, c)
	must(t, err)
	last, err := serve(scan, r)
	must(t, errors.Join(scan.Close(), view.Close()))
	if err == nil {
		err = c.Send(last)
	}
	return c.merged, err
}

// version is a put, or with an empty value a delete.
type version struct {
	revision int64
	value    string
}

// model has the versions of each key, newest first.
type model map[string][]version

func (m model) live() []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(m)), func(key string) bool { return m[key][0].value == "" })
}

func (m model) compact(revision int64) {
	for key, versions := range m {
		kept := slices.IndexFunc(versions, func(v version) bool { return v.revision <= revision })
		if kept < 0 {
			continue
		}
		if versions[kept].value != "" {
			kept++
		}
		m[key] = versions[:kept]
		if kept == 0 {
			delete(m, key)
		}
	}
}

func (m model) list(r *admin.ListRequest, revision int64) proto.Message {
	want := &admin.ListResponse{Revision: revision}
	for _, key := range m.live() {
		c := &admin.Child{Key: []byte(key), ValueBytes: int64(len(m[key][0].value)), ModRevision: m[key][0].revision, Lease: 7}
		if name, _, folder := strings.Cut(key[len(r.Prefix):], "/"); folder {
			c = &admin.Child{Key: []byte(string(r.Prefix) + name + "/"), Folder: true}
		}
		if key >= string(r.Start) {
			want.Children = append(want.Children, c)
		}
	}
	want.Children = slices.CompactFunc(want.Children, func(a, b *admin.Child) bool { return proto.Equal(a, b) })
	if r.Limit > 0 && len(want.Children) > int(r.Limit) {
		want.Children, want.Next = want.Children[:r.Limit], want.Children[r.Limit].Key
	}
	return want
}

func (m model) usage(r *admin.UsageRequest, revision int64) proto.Message {
	total, byName := &admin.UsageEntry{Key: r.Prefix, Folder: true}, map[string]*admin.UsageEntry{}
	var all []*admin.UsageEntry
	for _, key := range slices.Sorted(maps.Keys(m)) {
		within, parts := []*admin.UsageEntry{total}, strings.SplitAfter(key[len(r.Prefix):], "/")
		for level := 1; level <= min(len(parts), int(r.Depth)); level++ {
			name := string(r.Prefix) + strings.Join(parts[:level], "")
			id := fmt.Sprint(level, name)
			if byName[id] == nil {
				byName[id] = &admin.UsageEntry{Key: []byte(name), Folder: level < len(parts)}
				all = append(all, byName[id])
			}
			within = append(within, byName[id])
		}
		for _, e := range within {
			for i, v := range m[key] {
				if size := int64(len(key + v.value)); i == 0 && v.value != "" {
					e.Keys, e.LiveBytes = e.Keys+1, e.LiveBytes+size
				} else {
					e.HistoryBytes += size
				}
			}
		}
	}
	slices.SortStableFunc(all, func(a, b *admin.UsageEntry) int {
		return cmp.Compare(b.LiveBytes+b.HistoryBytes, a.LiveBytes+a.HistoryBytes)
	})
	shown := min(len(all), int(cmp.Or(r.Limit, 100)))
	return &admin.UsageResponse{Revision: revision, ScannedKeys: total.Keys, Total: total, Entries: all[:shown], Omitted: int64(len(all) - shown)}
}

func (m model) search(r *admin.SearchRequest, revision int64) proto.Message {
	want, pattern := &admin.SearchResponse{Revision: revision}, regexp.MustCompile(r.Pattern)
	for _, key := range m.live() {
		want.ScannedKeys++
		if value := m[key][0].value; r.Values && pattern.MatchString(value) {
			want.Matches = append(want.Matches, &admin.Match{Key: []byte(key), Excerpt: []byte(value)})
		} else if r.Keys && pattern.MatchString(key) {
			want.Matches = append(want.Matches, &admin.Match{Key: []byte(key)})
		}
		if r.Limit > 0 && len(want.Matches) > int(r.Limit) {
			want.Matches, want.More = want.Matches[:r.Limit], true
			break
		}
	}
	return want
}

func word(random *rand.Rand, least, most int) string {
	b := make([]byte, least+random.IntN(most-least+1))
	for i := range b {
		b[i] = "\x00//0a\xff"[random.IntN(6)]
	}
	return string(b)
}

func TestScan_AgreesWithAModel(t *testing.T) {
	random, s, m := rand.New(rand.NewPCG(1, 2)), newStore(t), model{}
	for step := range 1000 {
		key, value := word(random, 1, 4), word(random, 1, 9)
		if live := m.live(); len(live) > 0 && random.IntN(3) == 0 {
			key, value = live[random.IntN(len(live))], ""
			write(t, s, func(txn *kv.Txn) { txn.Delete(kv.Range{Key: []byte(key)}, false) })
		} else {
			write(t, s, func(txn *kv.Txn) { txn.Put([]byte(key), []byte(value), 7) })
		}
		m[key] = slices.Insert(m[key], 0, version{s.Revision(), value})
		if step%100 == 99 {
			must(t, s.Flush())
			revision := s.Revision() - random.Int64N(50)
			m.compact(revision)
			compact(t, s, revision)
		}
		compareScans(t, random, s, maps.Clone(m))
	}
}

// compareScans sends random requests for a prefix, of which a part may be unreadable.
func compareScans(t *testing.T, random *rand.Rand, s *kv.Store, m model) {
	t.Helper()
	p := word(random, 0, 2)
	prefix, limit := []byte(p), random.Int64N(5)
	ranges := []kv.Range{PrefixRange(prefix)}
	maps.DeleteFunc(m, func(key string, _ []version) bool { return !strings.HasPrefix(key, p) })
	if from, to := p+word(random, 2, 3), p+word(random, 1, 3); from < to {
		ranges = []kv.Range{{Key: ranges[0].Key, End: []byte(from)}, {Key: []byte(to), End: ranges[0].End}}
		maps.DeleteFunc(m, func(key string, _ []version) bool { return from <= key && key < to })
	}
	check := func(r, got, want proto.Message, err error) {
		if err != nil || !proto.Equal(got, want) {
			t.Fatalf("%T %v in %q: %v\ngot  %v\nwant %v", r, r, ranges, err, got, want)
		}
	}
	list := &admin.ListRequest{Prefix: prefix, Start: []byte(word(random, 0, 2)), Limit: limit}
	got, err := run(t, s, ranges, (*Scan).List, list, nil)
	check(list, got, m.list(list, s.Revision()), err)

	usage := &admin.UsageRequest{Prefix: prefix, Depth: random.Int32N(5), Limit: limit}
	got, err = run(t, s, ranges, (*Scan).Usage, usage, nil)
	check(usage, got, m.usage(usage, s.Revision()), err)

	where := random.IntN(3)
	search := &admin.SearchRequest{Prefix: prefix, Pattern: []string{"", "^a", "^a$", "a/", "0.*/$"}[random.IntN(5)], Keys: where != 0, Values: where != 1, Limit: limit}
	got, err = run(t, s, ranges, (*Scan).Search, search, nil)
	check(search, got, m.search(search, s.Revision()), err)
}

func TestScan_KeepsItsRevision(t *testing.T) {
	for name, change := range map[string]func(*kv.Store){
		"a compaction": func(s *kv.Store) {
			write(t, s, func(txn *kv.Txn) { txn.Delete(everything[0], false) })
			<-compact(t, s, s.Revision())
		},
		"a snapshot": func(s *kv.Store) {
			other := newStore(t)
			for range 3 {
				write(t, other, func(txn *kv.Txn) { txn.Put([]byte("other"), nil, 0) })
			}
			c, err := other.Checkpoint()
			must(t, err)
			defer c.Close()
			var encoded bytes.Buffer
			_, err = c.WriteTo(&encoded)
			must(t, err)
			p, err := s.PrepareRestore(&encoded, nil)
			must(t, err)
			must(t, p.Install())
		},
	} {
		s := filled(t)
		must(t, s.Flush())
		got, err := run(t, s, everything, (*Scan).Usage, new(admin.UsageRequest), func() error {
			if s.Revision() == 2 {
				change(s)
			}
			return nil
		})
		want := &admin.UsageResponse{Revision: 2, ScannedKeys: 3000, Total: &admin.UsageEntry{Folder: true, Keys: 3000, LiveBytes: 33000}}
		if err != nil || !proto.Equal(got, want) || s.Revision() == 2 {
			t.Errorf("after %s at revision %d: %v, %v", name, s.Revision(), got, err)
		}
	}
}

func TestList_SeeksPastFolders(t *testing.T) {
	got, err := run(t, filled(t), everything, (*Scan).List, new(admin.ListRequest), func() error { return errors.New("it reads many keys") })
	if err != nil || len(got.(*admin.ListResponse).Children) != 3 {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestLargest_HasBoundedMemory(t *testing.T) {
	for nameBytes, want := range map[int]int{1: 10, maxEntryBytes / 4: 4, maxEntryBytes + 1: 1} {
		l, name := largest{limit: 10}, make([]byte, nameBytes)
		for size := range int64(50) {
			l.add(entry{name: name, live: size + 2})
			if len(l.entries) > 2*want {
				t.Fatalf("it holds %d names of %d bytes", len(l.entries), nameBytes)
			}
		}
		l.add(entry{live: 1}) // would fit, but larger ones were omitted
		l.trim()
		if len(l.entries) != want || l.entries[0].live != 51 || l.omitted != int64(51-want) {
			t.Errorf("names of %d bytes: %d entries, %d omitted", nameBytes, len(l.entries), l.omitted)
		}
	}
}

func TestPattern_IsCanceledWithinAValue(t *testing.T) {
	canceled, spent := errors.New("canceled"), 0
	p, err := compile("[ab]{900}c", func(work int) error {
		spent += work
		return canceled
	})
	must(t, err)
	if _, err := p.find(bytes.Repeat([]byte("a"), 1<<20)); !errors.Is(err, canceled) || spent > maxDirectWork {
		t.Errorf("got %v after %d units of work", err, spent)
	}
}

func TestPattern_RefusesInvalidAndLargeOnes(t *testing.T) {
	for _, text := range []string{"(", strings.Repeat("a", maxPatternBytes+1), "(abc){1000}"} {
		if _, err := compile(text, nil); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%.20s: %v", text, err)
		}
	}
}

func FuzzPattern(f *testing.F) {
	for _, text := range []string{"", "^€", "x$", `\bx\b`, "(?i)X.", `\x{fffd}`, "$"} {
		f.Add(text, []byte(strings.Repeat("€", 99)+"x"+strings.Repeat("€", 99)))
		f.Add(text, []byte("\xff x"))
	}
	f.Fuzz(func(t *testing.T, text string, value []byte) {
		p, err := compile(text, func(int) error { return nil })
		if err != nil {
			return
		}
		want := regexp.MustCompile(text).FindIndex(value)
		for _, p.size = range []int{1, maxDirectWork} { // direct, and paced
			if got, err := p.find(value); err != nil || !slices.Equal(got, want) {
				t.Fatalf("got %v, %v, want %v", got, err, want)
			}
		}
		if want == nil {
			return
		}
		e := excerpt(value, want[0])
		if len(e) > excerptBytes || utf8.Valid(value) && !utf8.Valid(e) || !bytes.Contains(e, value[want[0]:min(want[1], want[0]+100)]) {
			t.Errorf("the excerpt is %q", e)
		}
	})
}

func TestScan_KeepsItsRevisionAcrossASnapshotInstall(t *testing.T) {
	s, leader := filled(t), newStore(t)
	must(t, s.Flush())
	for range 2 {
		write(t, leader, func(txn *kv.Txn) { txn.Put([]byte("new"), []byte("value"), 0) })
	}
	checkpoint, err := leader.Checkpoint()
	must(t, err)
	var snapshot bytes.Buffer
	_, err = checkpoint.WriteTo(&snapshot)
	must(t, errors.Join(err, checkpoint.Close()))
	p, err := s.PrepareRestore(&snapshot, func(byte, []byte, []byte) error { return nil })
	must(t, err)
	got, err := run(t, s, everything, (*Scan).Usage, new(admin.UsageRequest), sync.OnceValue(p.Install))
	must(t, errors.Join(err, p.Close()))
	if total := got.(*admin.UsageResponse).Total; total.Keys != 3000 || total.LiveBytes != 33_000 || s.Revision() != leader.Revision() {
		t.Errorf("got %v, with the store at revision %d", total, s.Revision())
	}
}
