// SPDX-License-Identifier: Apache-2.0

package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/unraced"
)

// newestFormat returns a machine whose cluster has the newest format.
func newestFormat(t testing.TB) *Machine {
	t.Helper()
	m := newMachine(t)
	mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format))
	return m
}

// originModel is what a machine should tell of its revisions.
type originModel struct {
	rand    *rand.Rand
	origins []Origin            // by revision
	times   map[int64]time.Time // by revision, as recorded
	clock   time.Time           // the newest of them
	leases  int64
}

// entry returns the commands of a random entry, and adds their revisions to the
// model.
func (o *originModel) entry(index uint64) Entry {
	e := Entry{Index: index, Term: term}
	add := func(origin Origin, command []byte) {
		e.Commands = append(e.Commands, command)
		o.origins = append(o.origins, origin)
	}
	for range o.rand.IntN(5) {
		id := Identity{Name: fmt.Sprint("user", o.rand.IntN(2)), Issuer: strings.Repeat("CA", o.rand.IntN(3))}
		origin := Origin{User: id.Name, Issuer: id.Issuer}
		key := fmt.Append(nil, "k", len(o.origins))
		switch o.rand.IntN(8) {
		case 0:
			e.Commands = append(e.Commands, DeleteRangeCommand(id, &pb.DeleteRangeRequest{Key: []byte("missing")}))
		case 1:
			o.leases++
			e.Commands = append(e.Commands, LeaseGrantCommand(id, &pb.LeaseGrantRequest{ID: o.leases, TTL: 9}))
			add(origin, PutCommand(id, &pb.PutRequest{Key: key, Lease: o.leases}))
			add(Origin{Expired: true}, ExpireCommand(term, []lease.Ref{{ID: o.leases, Granted: index}}))
		default:
			add(origin, PutCommand(id, &pb.PutRequest{Key: key}))
		}
	}
	if o.rand.IntN(4) == 0 {
		now := o.clock.Add(time.Duration(o.rand.IntN(5000)-1000) * time.Millisecond) // another leader's clock may be behind
		if revision := int64(len(o.origins)) - 1; o.times[revision].IsZero() {
			if now.After(o.clock) || len(o.times) == 0 {
				o.clock = now
			}
			o.times[revision] = o.clock
		}
		e.Commands = append(e.Commands, TimeCommand(term, now), TimeCommand(term-1, o.clock.Add(time.Hour)))
	}
	return e
}

// of returns the origin of a revision.
func (o *originModel) of(revision int64, now time.Time) Origin {
	want := o.origins[revision]
	first := int64(0)
	for ; first < revision && o.times[first].IsZero(); first++ {
	}
	if first == revision {
		return want
	}
	want.Time = now
	for r := revision; r < int64(len(o.origins)); r++ {
		if at, known := o.times[r]; known {
			want.Time = at
			break
		}
	}
	return want
}

// at returns the revision that was current at a time.
func (o *originModel) at(when time.Time) (found int64) {
	for revision, made := range o.times {
		if !made.After(when) {
			found = max(found, revision)
		}
	}
	return found
}

func (o *originModel) check(t *testing.T, m *Machine) {
	t.Helper()
	now := o.clock.Add(time.Minute)
	lookup := m.Origins(now)
	for revision := m.Store().Revision(); revision >= max(m.OldestRevision(), 2); revision-- {
		if got, err := lookup.Of(revision); err != nil || got != o.of(revision, now) {
			t.Fatalf("revision %d of %d: %+v, %v, want %+v", revision, m.Store().Revision(), got, err, o.of(revision, now))
		}
	}
	for range 20 {
		when := now.Add(-time.Duration(o.rand.Int64N(int64(now.Sub(time.Unix(1e9, 0))))))
		want := o.at(when)
		got, known, err := m.RevisionAt(when)
		if err != nil || known != (want >= m.OldestRevision()) || known && got != want {
			t.Fatalf("at %v: revision %d, %v, %v, want %d", when, got, known, err, want)
		}
	}
}

// tablesOf returns what a machine has in its side tables.
func tablesOf(t testing.TB, m *Machine) string {
	t.Helper()
	var out strings.Builder
	for _, table := range []byte{tableMeta, tableLease, tableMember, tableTime, tableUser} {
		err := m.Store().Scan(table, nil, func(key, value []byte) error {
			_, err := fmt.Fprintf(&out, "%c %x %x\n", table, key, value)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return out.String()
}

func TestOrigin_OfEachRevisionThatIsKept(t *testing.T) {
	unraced.Skip(t, "computes at length in one goroutine")
	for seed := range uint64(10) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			o := &originModel{
				rand: rand.New(rand.NewPCG(seed, 1)), origins: make([]Origin, 2), times: map[int64]time.Time{}, clock: time.Unix(1e9, 0),
			}
			m, batched := newestFormat(t), newestFormat(t)
			var waiting []Entry
			for index := m.AppliedIndex() + 1; index < 200; index++ {
				e := o.entry(index)
				if revision := int64(len(o.origins)) - 1; o.rand.IntN(15) == 0 && revision > max(m.OldestRevision(), 1) {
					compacted := m.OldestRevision() + 1 + o.rand.Int64N(revision-m.OldestRevision())
					e.Commands = append(e.Commands, CompactCommand(Identity{Root: true}, &pb.CompactionRequest{Revision: compacted}))
				}
				m.Apply([]Entry{e})
				waiting = append(waiting, e)
				if o.rand.IntN(10) == 0 {
					batched.Apply(waiting)
					waiting = nil
					if a, b := tablesOf(t, m), tablesOf(t, batched); a != b {
						t.Fatalf("entry by entry:\n%s\nin batches:\n%s", a, b)
					}
					o.check(t, m)
					m = New(Config{Store: m.store, Leases: m.leases, Logger: m.log, Fatal: m.fatal}) // as after a restart
				}
			}
		})
	}
}

// A member that was sent the whole state records the same as the others from then on.
func TestOrigin_IsTheSameAfterACheckpoint(t *testing.T) {
	by := func(user string) []byte { return PutCommand(Identity{Name: user}, &pb.PutRequest{Key: []byte("a")}) }
	from, to := newestFormat(t), newMachine(t)
	mustApply(t, to, 1, by("bob"))
	mustFollow(t, from, by("alice"))
	p, err := to.PrepareRestore(bytes.NewReader(checkpointOf(t, from, from.AppliedIndex())))
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	if err := p.Install(); err != nil {
		t.Fatal(err)
	}
	for _, user := range []string{"alice", "bob", "bob", "alice"} {
		mustFollow(t, from, by(user))
		mustFollow(t, to, by(user))
		if a, b := tablesOf(t, from), tablesOf(t, to); a != b {
			t.Fatalf("after a put by %s:\n%s\nafter a checkpoint:\n%s", user, a, b)
		}
	}
}

// What a cluster takes over from another one is older than its own clock says.
func TestOrigin_HasNoTimeWhileFollowing(t *testing.T) {
	m, at := newestFormat(t), time.Unix(1e9, 0)
	mustFollow(t, m, TimeCommand(term, at), FollowCommand(42))
	mustFollow(t, m, ReplayCommand(1, []kv.Change{{Main: 5, Key: []byte("a"), Record: kv.NewRecord([]byte("a"), nil, 5, 5, 1, 0)}}), TimeCommand(term, at))
	mustFollow(t, m, TakeOverCommand(), TimeCommand(term, at.Add(time.Hour)))
	mustFollow(t, m, PutCommand(Identity{Name: "alice"}, &pb.PutRequest{Key: []byte("b")}), TimeCommand(term, at.Add(2*time.Hour)))
	for revision, want := range map[int64]Origin{5: {}, 6: {User: "alice", Time: at.Add(2 * time.Hour)}} {
		if got, err := m.Origins(time.Now()).Of(revision); err != nil || got != want {
			t.Errorf("revision %d: %+v, %v, want %+v", revision, got, err, want)
		}
	}
}

// An older member could not repeat what the tables say.
func TestOrigin_IsNotRecordedInOlderFormats(t *testing.T) {
	m := newMachine(t)
	results := mustApply(t, m, 1, put("a", "1"), TimeCommand(term, time.Unix(1e9, 0)))
	if _, err := ParseResult(results[1]); err == nil {
		t.Error("a time was accepted")
	}
	if tables := tablesOf(t, m); tables != "" {
		t.Errorf("the tables have\n%s", tables)
	}
	if got, err := m.Origins(time.Now()).Of(2); err != nil || got != (Origin{}) {
		t.Errorf("the revision has the origin %+v, %v", got, err)
	}
}

// A restored cluster begins in the first format, so older members can get records with issuers.
func TestOrigin_RestoredIssuerIsIgnoredInOlderFormats(t *testing.T) {
	m := newMachine(t)
	record := []byte{originVersion, 0, flagIssuerRun, 2, 'C', 'A', 0, 0, 1, 'a'}
	err := m.LoadOrigins(func(add func(key, value []byte) error) error {
		return add(append([]byte{tableUser}, revisionKey(1)...), record)
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, format := range []uint32{issuerFormat - 1, issuerFormat} {
		mustFollow(t, m, MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: format}), FormatCommand(format))
		before := tablesOf(t, m)
		mustFollow(t, m, PutCommand(Identity{Name: "a"}, &pb.PutRequest{Key: []byte("k")}))
		if recorded := strings.Count(tablesOf(t, m), "\n") > strings.Count(before, "\n"); recorded != (format == issuerFormat) {
			t.Errorf("format %d: a put without the issuer has a record: %v", format, recorded)
		}
	}
}

func FuzzOrigin(f *testing.F) {
	f.Add(revisionKey(7), []byte{originVersion, 0, 0, 1, 'a', 4, 1, 0})
	f.Add(revisionKey(7), []byte{originVersion, 0, flagIssuerRun, 1, 'C', 0, 0, 1, 'a', 2, flagIssuerRun, 1, 'D'})
	f.Add(revisionKey(7), []byte{originVersion, 0x80, 1})
	f.Fuzz(func(t *testing.T, key, value []byte) {
		item := kv.Item{Key: key, Value: value}
		_, _, _ = decodeTime(item) // must not panic
		runs, err := decodeUsers(item)
		if err == nil && len(runs) > len(value) {
			t.Errorf("%d runs in %d bytes", len(runs), len(value))
		}
	})
}

func TestOrigin_OfRevisionsMadeAfterALookup(t *testing.T) {
	m, at := newestFormat(t), time.UnixMilli(1e12)
	put := func(user string) []byte { return PutCommand(Identity{Name: user}, &pb.PutRequest{Key: []byte("k")}) }
	mustFollow(t, m, TimeCommand(term, at), put("alice"))
	lookup := m.Origins(at.Add(time.Second))
	if _, err := lookup.Of(m.Store().Revision()); err != nil {
		t.Fatal(err)
	}
	want := Origin{Time: at.Add(time.Minute), User: "bob"}
	mustFollow(t, m, put(want.User), TimeCommand(term, want.Time))
	if got, err := lookup.Of(m.Store().Revision()); got != want || err != nil {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
}
