// SPDX-License-Identifier: Apache-2.0

package chain

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/backup/agefile"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
	"github.com/cleatd/cleat/test/support/testage"
)

var (
	noon = time.Date(2027, 1, 2, 12, 0, 0, 0, time.UTC)
	root = state.Identity{Root: true}
)

// source is a cluster that writes a chain. Each of its puts takes a second, and sets the key k
// to the number of its revision.
type source struct {
	t       *testing.T
	dir     string
	machine *state.Machine
	keys    Keys
	skew    time.Duration // of the writer's clock

	uptimeError time.Duration // of the writer's estimate

	pending Piece
	tip     Position
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func newSource(t *testing.T) *source {
	quiet := slog.New(slog.DiscardHandler)
	store, err := kv.Open(kv.Options{Dir: t.TempDir(), MemtableBytes: 1 << 20, Logger: quiet, Fatal: func(err error) { t.Error(err) }})
	must(t, err)
	t.Cleanup(func() { must(t, store.Close()) })
	leases, err := lease.Load(state.LeaseReader(store), nil)
	must(t, err)
	s := &source{t: t, dir: t.TempDir(), machine: state.New(state.Config{Store: store, Leases: leases, Logger: quiet, Fatal: func(err error) { t.Error(err) }})}
	s.apply(state.FormCommand(7), state.MemberSetCommand(root, state.Member{ID: 1, Name: "one", Format: state.Format}), state.FormatCommand(state.Format))
	s.apply(state.TimeCommand(1, timeOf(1)))
	return s
}

func timeOf(revision int64) time.Time { return noon.Add(time.Duration(revision) * time.Second) }

func (s *source) apply(commands ...[]byte) {
	e := state.Entry{Index: s.machine.AppliedIndex() + 1, Term: 1, Commands: commands}
	s.machine.Apply([]state.Entry{e})
	s.pending.Entries = append(s.pending.Entries, e)
}

// put makes revisions in one entry, which also compacts the history before them.
func (s *source) put(n int64) {
	from := s.machine.Store().Revision()
	commands := [][]byte{state.CompactCommand(root, &pb.CompactionRequest{Revision: from})}
	for revision := from + 1; revision <= from+n; revision++ {
		commands = append(commands, state.PutCommand(root, &pb.PutRequest{Key: []byte("k"), Value: fmt.Append(nil, revision)}), state.TimeCommand(1, timeOf(revision)))
	}
	s.apply(commands...)
}

func (s *source) open() *Chain {
	c, err := Open(s.t.Context(), archive.Folder{Path: s.dir}.Objects(), ID{7, 1})
	must(s.t, err)
	return c
}

// cut returns the object that ends now.
func (s *source) cut() (*Object, *Piece) {
	head, p := s.machine.Head(), s.pending
	o := &Object{From: s.tip, To: Position{head.Index, 1, head.Digest, s.tip.Keys}, Moment: Moment{head.Revision, timeOf(head.Revision).Add(s.skew)}}
	p.After, p.Revision, o.Uptime = head.Digest, head.Revision, time.Duration(head.Revision)*time.Second+s.uptimeError
	s.tip, s.pending = o.To, Piece{Before: head.Digest}
	return o, &p
}

func (s *source) piece(puts int64) *Object {
	s.put(puts)
	o, p := s.cut()
	must(s.t, s.open().WritePiece(s.t.Context(), o, p, s.keys))
	s.tip = o.To
	return o
}

func (s *source) base() *Object {
	o, _ := s.cut()
	checkpoint, _, err := s.machine.HeadCheckpoint()
	must(s.t, err)
	must(s.t, s.open().WriteBase(s.t.Context(), o, checkpoint, s.keys, nil), checkpoint.Close())
	return o
}

func (s *source) encrypt() age.Identity {
	id := testage.NewIdentity()
	s.keys = Keys{id.Recipient().String()}
	return id
}

func (s *source) file(o *Object) string { return filepath.Join(s.dir, ID{7, 1}.String(), o.Name()) }

func (s *source) corrupt(o *Object) {
	content, err := os.ReadFile(s.file(o))
	must(s.t, err)
	content[len(content)/2] ^= 1
	must(s.t, os.WriteFile(s.file(o), content, 0o600))
}

func (s *source) options(ids ...age.Identity) Options {
	return Options{Dir: filepath.Join(s.dir, "scratch"), Identities: ids}
}

// replay returns the revision that it has reached, after checking the key.
func (s *source) replay(at Moment, ids ...age.Identity) (int64, error) {
	s.t.Helper()
	value := "1"
	reached, err := s.open().Replay(s.t.Context(), at, s.options(ids...), func(m *state.Machine) error {
		found, err := m.Store().Range(kv.Range{Key: []byte("k")}, kv.ReadOptions{})
		for _, r := range found.Records {
			value = string(r.Value())
		}
		return err
	})
	if _, left := os.Stat(s.options().Dir); left == nil {
		s.t.Error("the scratch store is left")
	}
	if err == nil && value != fmt.Sprint(reached.Revision) {
		s.t.Errorf("at %v the key has %s", reached, value)
	}
	return reached.Revision, err
}

func (s *source) wantReplay(at Moment, want int64, ids ...age.Identity) {
	s.t.Helper()
	if got, err := s.replay(at, ids...); got != want || err != nil {
		s.t.Errorf("a replay to %+v has reached revision %d, %v, want %d", at, got, err, want)
	}
}

func (s *source) wantBroken(err error, name string, latest int64) {
	s.t.Helper()
	if b, ok := errors.AsType[*BrokenError](err); !ok || !strings.Contains(b.Object, name) || b.Latest.Revision != latest {
		s.t.Errorf("the error is %v, want one about %s and revision %d", err, name, latest)
	}
}

func (s *source) wantRanges(want ...int64) {
	s.t.Helper()
	var got []int64
	for _, r := range s.open().Ranges() {
		got = append(got, r.First.Revision, r.Last.Revision)
	}
	if !slices.Equal(got, want) {
		s.t.Errorf("the ranges are %v, want %v", got, want)
	}
}

func TestReplay_ReachesEachRevisionAndTime(t *testing.T) {
	s := newSource(t)
	id := s.encrypt()
	s.base()
	s.piece(2)
	s.piece(1)
	s.base()
	s.put(1)
	s.piece(2)
	s.wantRanges(1, 7)
	for revision := int64(1); revision <= 7; revision++ {
		s.wantReplay(Moment{Revision: revision}, revision, id)
		s.wantReplay(Moment{Time: timeOf(revision).Add(time.Second / 2)}, revision, id)
	}
	s.wantReplay(Moment{}, 7, id)
	s.wantReplay(Moment{Time: timeOf(1000)}, 7, id)
	for _, at := range []Moment{{Revision: 8}, {Time: noon}} {
		if _, err := s.replay(at, id); !errors.Is(err, ErrOutOfRange) {
			t.Errorf("%+v: %v", at, err)
		}
	}
	if _, err := s.replay(Moment{}); !errors.Is(err, agefile.ErrIdentity) {
		t.Errorf("without an identity: %v", err)
	}
}

func TestReplay_TrustsTheLeadersClock(t *testing.T) {
	for _, skew := range []time.Duration{-time.Hour, time.Hour} {
		s := newSource(t)
		s.base()
		s.skew = skew
		s.piece(2)
		s.piece(2)
		s.wantReplay(Moment{Time: timeOf(4)}, 4)
	}
}

func TestReplay_DoesNotTrustTheTimeOfACutPiece(t *testing.T) {
	s := newSource(t)
	base := s.base()
	s.put(1)
	s.apply(state.PutCommand(root, &pb.PutRequest{Key: []byte("k"), Value: []byte("3")}))
	o, p := s.cut()
	o.Moment, p.Revision = base.Moment, 0
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	s.apply(state.TimeCommand(1, timeOf(3)))
	s.piece(1)
	for revision := int64(1); revision <= 4; revision++ {
		s.wantReplay(Moment{Revision: revision}, revision)
		s.wantReplay(Moment{Time: timeOf(revision)}, revision)
	}
	reached, err := s.open().Replay(t.Context(), Moment{Revision: 3}, s.options(), func(*state.Machine) error { return nil })
	if err != nil || reached.Time.Before(timeOf(3)) {
		t.Errorf("a replay to revision 3 has reached %v, %v", reached, err)
	}
}

func TestChain_IgnoresAPieceThatLostARace(t *testing.T) {
	s := newSource(t)
	s.base()
	s.put(1)
	tip, pending := s.tip, s.pending
	o, p := s.cut()
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	s.tip, s.pending = tip, pending
	s.piece(1)
	s.wantRanges(1, 3)
	if _, err := s.open().Verify(t.Context(), s.options()); err != nil {
		t.Error(err)
	}
}

func TestRefresh_FindsWhatASlowerWriterBuildsOn(t *testing.T) {
	s := newSource(t)
	s.base()
	s.put(1)
	tip, pending := s.tip, s.pending
	slow, late := s.cut()
	s.put(1)
	slowTip, slowPending := s.tip, s.pending
	s.tip, s.pending = tip, Piece{Before: pending.Before, Entries: slices.Concat(pending.Entries, slowPending.Entries)}
	o, p := s.cut()
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	c := s.open()
	must(t, c.WritePiece(t.Context(), slow, late, nil))
	s.tip, s.pending = slowTip, slowPending
	want := s.piece(1)
	must(t, c.Refresh(t.Context()), c.Refresh(t.Context()))
	if got := c.Newest(); got.To != want.To {
		t.Errorf("the newest object ends at %v, want %v", got.To, want.To)
	}
}

func TestChain_NamesWhatIsBroken(t *testing.T) {
	for name, breakIt := range map[string]func(*source, *Object){
		"corrupt": (*source).corrupt,
		"missing": func(s *source, o *Object) { must(s.t, os.Remove(s.file(o))) },
	} {
		t.Run(name, func(t *testing.T) {
			s := newSource(t)
			s.base()
			good, bad := s.piece(2), s.piece(2)
			s.piece(2)
			breakIt(s, bad)
			for _, at := range []Moment{{}, {Revision: 6}, {Time: timeOf(7)}} {
				_, err := s.replay(at)
				s.wantBroken(err, bad.To.String(), 3)
			}
			s.wantReplay(Moment{Revision: 3}, 3)
			s.wantReplay(Moment{Time: good.Time}, 3)
			_, err := s.open().Verify(t.Context(), s.options())
			s.wantBroken(err, bad.To.String(), 3)

			s.base()
			s.piece(1)
			s.wantReplay(Moment{}, 8)
			_, err = s.open().Verify(t.Context(), s.options())
			s.wantBroken(err, bad.To.String(), 8)
		})
	}
}

func TestReplay_BeginsBeforeACorruptBase(t *testing.T) {
	s := newSource(t)
	first := s.base()
	s.piece(2)
	second := s.base()
	s.piece(2)
	s.corrupt(second)
	s.wantReplay(Moment{}, 5)
	_, err := s.open().Verify(t.Context(), s.options())
	s.wantBroken(err, second.Name(), 5)
	s.corrupt(first)
	_, err = s.replay(Moment{})
	s.wantBroken(err, first.Name(), 0)
}

func TestReplay_RefusesAPieceOfAnotherHistory(t *testing.T) {
	s := newSource(t)
	s.base()
	s.put(1)
	o, p := s.cut()
	p.Entries[0].Commands = p.Entries[0].Commands[1:]
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	_, err := s.replay(Moment{})
	s.wantBroken(err, o.Name(), 1)
}

func TestChain_HasRangesAroundAGap(t *testing.T) {
	s := newSource(t)
	s.base()
	s.piece(1)
	s.put(3)
	s.base()
	s.piece(1)
	s.wantRanges(1, 2, 5, 6)
	s.wantReplay(Moment{Revision: 2}, 2)
	for _, at := range []Moment{{Revision: 3}, {Time: timeOf(3)}} {
		if _, err := s.replay(at); !errors.Is(err, ErrOutOfRange) || !strings.Contains(err.Error(), "revision 5") {
			t.Errorf("%+v: %v", at, err)
		}
	}
}

func TestVerify_TakesAnInterruptedBaseForAPartOfTheGap(t *testing.T) {
	s := newSource(t)
	s.base()
	s.piece(1)
	s.put(1)
	interrupted, _ := s.cut()
	s.put(1)
	o, p := s.cut()
	o.Early = true
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	_, err := s.replay(Moment{})
	s.wantBroken(err, interrupted.To.String(), 2)
	s.put(1)
	s.base()
	s.wantRanges(1, 2, 5, 5)
	if _, err := s.open().Verify(t.Context(), s.options()); err != nil {
		t.Error(err)
	}
}

func TestVerify_MissesACompletedBaseAfterAGap(t *testing.T) {
	s := newSource(t)
	s.base()
	s.put(1)
	lost := s.base()
	s.put(1)
	o, p := s.cut()
	o.Early = true
	must(t, s.open().WritePiece(t.Context(), o, p, nil))
	s.piece(1)
	s.base()
	must(t, os.Remove(s.file(lost)))
	_, err := s.open().Verify(t.Context(), s.options())
	s.wantBroken(err, lost.To.String(), 4)
}

func TestVerify_DecryptsWhatItCan(t *testing.T) {
	s := newSource(t)
	old := s.encrypt()
	s.base()
	first := s.piece(1)
	current := s.encrypt()
	s.base()
	s.piece(1)
	for _, c := range []struct {
		ids      []age.Identity
		replayed bool
		err      error
	}{{nil, false, nil}, {[]age.Identity{old}, false, agefile.ErrIdentity}, {[]age.Identity{current}, true, nil}, {[]age.Identity{old, current}, true, nil}} {
		if replayed, err := s.open().Verify(t.Context(), s.options(c.ids...)); replayed != c.replayed || !errors.Is(err, c.err) {
			t.Errorf("with %d identities: %t, %v, want %t, %v", len(c.ids), replayed, err, c.replayed, c.err)
		}
	}
	s.corrupt(first)
	_, err := s.open().Verify(t.Context(), s.options())
	s.wantBroken(err, first.Name(), 3)
}

func FuzzParseName(f *testing.F) {
	o := &Object{From: Position{1, 2, 3, 0}, To: Position{4, 5, 6, 9}, Moment: Moment{7, noon}, Encrypted: true, Keys: 9}
	f.Add(o.Name())
	f.Add(o.marker())
	f.Fuzz(func(t *testing.T, name string) {
		if o := parseName(name); o != nil && (o.From.Index > o.To.Index || !strings.HasPrefix(name, indexText(o.To.Index))) {
			t.Errorf("%q is %+v", name, o)
		}
	})
}

func FuzzDecodePiece(f *testing.F) {
	f.Add((&Piece{Entries: []state.Entry{{Index: 1, Term: 2, Commands: [][]byte{{3}, {4, 5}}}}, Before: 6, After: 7, Revision: 8}).encode())
	f.Fuzz(func(t *testing.T, content []byte) {
		p, err := decodePiece(content)
		if err != nil {
			return
		}
		if again, err := decodePiece(p.encode()); err != nil || !reflect.DeepEqual(again.encode(), p.encode()) {
			t.Errorf("%+v becomes %+v, %v", p, again, err)
		}
	})
}
