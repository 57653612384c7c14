// SPDX-License-Identifier: Apache-2.0

package fence

import (
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/raft"
)

// disk is what a member has stored: its term and its log.
type disk struct{ term, last uint64 }

// run is an incarnation in a simulation, with its disk.
type run struct {
	*Incarnations
	disk
	applied uint64
	reason  string // why it had to stop
	by      *admin.Incarnation
}

func newRun(d disk, clock int64) *run {
	r := &run{Incarnations: NewIncarnations(""), disk: d}
	r.clock = clock
	r.StartAt(r.status())
	return r
}

func (r *run) status() raft.Status {
	return raft.Status{Term: r.term, Last: r.last, Applied: r.applied}
}

// proceed writes to the disk and applies some of its log.
func (r *run) proceed(dice *rand.Rand) {
	r.term += dice.Uint64N(2)
	r.last += dice.Uint64N(4)
	r.applied += dice.Uint64N(r.last - r.applied + 1)
}

// hear judges a run by what another member knows.
func (r *run) hear(known []*admin.Incarnation) {
	if reason, by := r.judge(known, r.status()); reason != "" {
		r.reason, r.by = reason, by
	}
}

// simulation has one member with the ID 1 and some others, which remember it.
type simulation struct {
	dice   *rand.Rand
	others []*Incarnations
	late   []func() // requests that are still in flight
}

func newSimulation(seed uint64) *simulation {
	s := &simulation{dice: rand.New(rand.NewPCG(seed, 0))}
	for range 2 {
		s.others = append(s.others, NewIncarnations(""))
	}
	return s
}

// exchange has a run talk with another member, in either direction. The request may
// arrive much later, when nobody waits for the response.
func (s *simulation) exchange(r *run) {
	other := s.others[s.dice.IntN(len(s.others))]
	its := r.Describe(r.status())
	switch s.dice.IntN(4) {
	case 0: // the other one calls, and gets the description with the response
		r.hear(other.Of(1))
		other.remember(1, r.Describe(r.status()))
	case 1:
		s.late = append(s.late, func() { other.remember(1, its) })
	default:
		other.remember(1, its)
		r.hear(other.Of(1))
	}
}

// disturb delivers a late request, or restarts another member, which forgets all.
func (s *simulation) disturb() {
	if n := len(s.late); n > 0 && s.dice.IntN(2) == 0 {
		at := s.dice.IntN(n)
		s.late[at]()
		s.late = append(s.late[:at], s.late[at+1:]...)
	}
	if s.dice.IntN(20) == 0 {
		s.others[s.dice.IntN(len(s.others))] = NewIncarnations("")
	}
}

const simulations = 3000

func TestIncarnations_ARestartIsNeverRefused(t *testing.T) {
	for seed := range uint64(simulations) {
		s, stored := newSimulation(seed), disk{1, 1}
		for start := range 6 {
			r := newRun(stored, s.dice.Int64N(1000)) // clocks may be wrong
			for range s.dice.IntN(12) {
				s.exchange(r)
				r.proceed(s.dice)
				s.disturb()
			}
			if r.reason != "" {
				t.Fatalf("seed %d: start %d is refused as %s because of %v", seed, start, r.reason, r.by)
			}
			stored = r.disk
		}
	}
}

// Both run on the same data, which may change. The one that started first goes on.
func TestIncarnations_TheYoungerOfTwoEnds(t *testing.T) {
	for seed := range uint64(simulations) {
		s := newSimulation(seed)
		first := newRun(disk{3, 100}, 1)
		for range s.dice.IntN(3) {
			s.exchange(first)
			first.proceed(s.dice)
		}
		runs := []*run{first, newRun(first.disk, 2)}
		idle := s.dice.IntN(2) == 0
		for steps := 0; runs[0].reason == "" && runs[1].reason == ""; steps++ {
			if steps == 1000 {
				t.Fatalf("seed %d: both go on", seed)
			}
			r := runs[s.dice.IntN(2)]
			s.exchange(r)
			s.disturb()
			if !idle {
				r.proceed(s.dice)
			}
		}
		ended, other := runs[0], runs[1]
		if ended.reason == "" {
			ended, other = other, ended
		}
		if !olderThan(other.own, ended.own) {
			t.Fatalf("seed %d: %v ended as %s, and not the younger %v", seed, ended.own, ended.reason, other.own)
		}
		for range 100 {
			s.exchange(other)
		}
		if other.reason != "" {
			t.Fatalf("seed %d: both ended, as %s and %s", seed, ended.reason, other.reason)
		}
	}
}

func TestIncarnations_FindOutdatedData(t *testing.T) {
	for name, c := range map[string]struct {
		restored disk
		memory   bool // of the machine, with the process
		refused  bool
	}{
		"all of it":             {disk{5, 100}, false, false},
		"entries are missing":   {disk{5, 89}, false, true},
		"not applied entries":   {disk{5, 90}, false, false},
		"a term is missing":     {disk{4, 100}, false, true},
		"the process goes back": {disk{5, 80}, true, true},
	} {
		other := NewIncarnations("")
		before := newRun(disk{2, 10}, time.Now().UnixNano())
		before.hear(nil)
		saved := before.Describe(raft.Status{})
		before.disk, before.applied = disk{5, 100}, 90
		other.remember(1, before.Describe(before.status()))

		after := newRun(c.restored, 1) // its clock is not set yet
		if c.memory {
			after.own = saved
		}
		after.hear(other.Of(1))
		if (after.reason == Outdated) != c.refused || after.mustStop() != c.refused {
			t.Errorf("%s: refused as %q", name, after.reason)
		}
		after.confirm(2, []uint64{1, 2, 3}, nil)
		after.confirm(1, []uint64{1, 2, 3}, nil)
		select {
		case <-after.mayVote:
			if c.refused {
				t.Errorf("%s: it may vote", name)
			}
		default:
			if !c.refused {
				t.Errorf("%s: it may not vote", name)
			}
		}
	}
}

func TestFindConflict_AppliesEachRule(t *testing.T) {
	own := &admin.Incarnation{Id: 7, Started: 20, StartTerm: 5, StartIndex: 100}
	now := raft.Status{Term: 6, Applied: 150}
	heardOfOwn := []uint64{own.Id}
	for name, c := range map[string]struct {
		known *admin.Incarnation
		want  string
	}{
		"an older one stopped at its start": {&admin.Incarnation{Id: 1, Started: 10, Term: 5, Applied: 100}, ""},
		"an older one has heard of it":      {&admin.Incarnation{Id: 1, Started: 10, Knows: heardOfOwn}, Duplicate},
		"a younger one has heard of it":     {&admin.Incarnation{Id: 1, Started: 30, Knows: heardOfOwn}, ""},
		"the lower ID wins a tie":           {&admin.Incarnation{Id: 1, Started: 20, Knows: heardOfOwn}, Duplicate},
		"the higher ID loses a tie":         {&admin.Incarnation{Id: 9, Started: 20, Knows: heardOfOwn}, ""},
		"one without a place is not older":  {&admin.Incarnation{Id: 1, Term: 9}, ""},
		"an older one had a later term":     {&admin.Incarnation{Id: 1, Started: 10, Term: 6}, Outdated},
		"an older one had applied more":     {&admin.Incarnation{Id: 1, Started: 10, Term: 5, Applied: 101}, Outdated},
		"a younger one has applied more":    {&admin.Incarnation{Id: 1, Started: 30, Term: 5, Applied: 101}, ""},
		"it is where it has reported":       {&admin.Incarnation{Id: 7, Started: 20, Term: 6, Applied: 150}, ""},
		"it is behind its own report":       {&admin.Incarnation{Id: 7, Started: 20, Term: 6, Applied: 151}, Outdated},
		"both rules apply": {
			&admin.Incarnation{Id: 1, Started: 10, Term: 6, Knows: heardOfOwn}, Duplicate,
		},
	} {
		got, _ := findConflict(own, now, time.Second, []*admin.Incarnation{c.known})
		if got != c.want {
			t.Errorf("%s: the reason is %q, want %q", name, got, c.want)
		}
	}
}

// The log position of a refused incarnation must not keep the member from starting.
func TestIncarnations_ForgetRefusedOnes(t *testing.T) {
	other, copied := NewIncarnations(""), newRun(disk{5, 100}, 2)
	copied.applied = 100
	if other.remember(1, copied.Describe(copied.status())) {
		t.Error("it is refused without a reason")
	}
	copied.refuse(Duplicate)
	if !other.remember(1, copied.Describe(copied.status())) || other.remember(1, copied.Describe(copied.status())) {
		t.Error("a refusal is not new exactly once")
	}
	original := newRun(disk{5, 90}, 3)
	original.hear(other.Of(1))
	if original.reason != "" {
		t.Errorf("the original is refused as %s", original.reason)
	}
	refused := other.RecentlyRefused()
	if len(refused) != 1 {
		t.Fatalf("the status shows %v", refused)
	}
	if r := refused[0]; r.Member != 1 || r.Incarnation != copied.own.Id || r.Reason != Duplicate {
		t.Errorf("the status shows %v", r)
	}
	refused[0].Time.Seconds -= int64(KeepRefused/time.Second) + 1
	if refused := other.RecentlyRefused(); len(refused) != 0 {
		t.Errorf("a day later the status shows %v", refused)
	}
}

func TestIncarnations_VoteOnlyOnceAMajorityIsHeard(t *testing.T) {
	four := []uint64{1, 2, 3, 4}
	for name, c := range map[string]struct {
		own, theirs []uint64 // the voters
		heard       []uint64
		want        bool
	}{
		"alone":                         {own: four[:1], heard: []uint64{1}, want: true},
		"a new member":                  {heard: []uint64{1}, want: true},
		"one of two":                    {own: four[:2], heard: []uint64{1}},
		"both":                          {own: four[:2], heard: []uint64{1, 2}, want: true},
		"half of four":                  {own: four, theirs: four, heard: []uint64{1, 2, 2}},
		"half and a learner":            {own: four, theirs: four, heard: []uint64{1, 2, 5}},
		"three of four":                 {own: four, heard: []uint64{1, 2, 3}, want: true},
		"it has missed a promotion":     {own: four[:2], theirs: four[:3], heard: []uint64{1, 3}, want: true},
		"it has missed a removal":       {own: four, theirs: four[:3], heard: []uint64{1, 2}, want: true},
		"no majority of either of them": {own: four[:3], theirs: []uint64{1, 2, 3, 4, 5}, heard: []uint64{1, 4}},
	} {
		synctest.Test(t, func(t *testing.T) {
			table := NewIncarnations("")
			for _, id := range c.heard {
				table.confirm(id, c.own, c.theirs)
			}
			votes := false
			select {
			case <-table.MayVote():
				votes = true
			case <-time.After(24 * time.Hour):
			}
			if votes != c.want {
				t.Errorf("%s: may vote %v, want %v", name, votes, c.want)
			}
		})
	}
}

// One of two members calls, and the other need not.
func TestIncarnations_RememberCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		i := NewIncarnations("")
		check := func(want bool) {
			t.Helper()
			if got := i.mustCall(2); got != want {
				t.Errorf("member 2 must be called: %t, want %t", got, want)
			}
		}
		check(true)
		i.noteCall(2)
		check(false)
		time.Sleep(ExchangeInterval)
		check(true)
		i.noteCall(2)
		i.refuse(Outdated) // the others must learn why it stops
		check(true)
	})
}

// The first exchange is with a member that has restarted, and so knows no earlier incarnation.
func TestIncarnations_FindOutdatedDataWithAClockThatIsBehind(t *testing.T) {
	for restored, want := range map[disk]string{{5, 100}: "", {5, 89}: Outdated, {4, 100}: Outdated} {
		synctest.Test(t, func(t *testing.T) {
			other := NewIncarnations("")
			before := newRun(disk{5, 100}, 1000)
			before.applied = 90
			before.hear(nil)
			other.remember(1, before.Describe(before.status()))
			time.Sleep(time.Minute)

			after := newRun(restored, 1)
			time.Sleep(ExchangeInterval)
			after.hear(nil)
			other.remember(1, after.Describe(after.status()))
			time.Sleep(ExchangeInterval)
			after.hear(other.Of(1))
			if after.reason != want {
				t.Errorf("with %v the reason is %q, want %q", restored, after.reason, want)
			}
		})
	}
}

// A copy has run briefly with later data, and was killed before it could learn of its original.
func TestIncarnations_ASilentCopyNeverStopsItsOriginal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		other, original := NewIncarnations(""), newRun(disk{5, 10}, 1)
		original.hear(nil)
		time.Sleep(ExchangeInterval)
		copied := newRun(disk{5, 100}, 2)
		copied.applied = 100
		copied.hear(nil)
		other.remember(1, copied.Describe(copied.status()))
		time.Sleep(24 * time.Hour)

		known := other.Of(1)
		known[0].Silence += known[0].Silence / 2 // the other member's clock is fast
		original.hear(known)
		if original.reason != "" {
			t.Errorf("the original is refused as %s", original.reason)
		}
	})
}

// The monotonic clock of a suspended machine stands still, while the others count its silence.
func TestIncarnations_ASuspendedOneContinues(t *testing.T) {
	other, r := NewIncarnations(""), newRun(disk{5, 10}, 1)
	r.hear(nil)
	r.disk, r.applied = disk{6, 100}, 100
	other.remember(1, r.Describe(r.status()))
	known := other.Of(1)
	known[0].Silence = int64(24 * time.Hour)
	r.hear(known)
	if r.reason != "" {
		t.Errorf("it is refused as %s", r.reason)
	}
}

func TestElectorate_IsThatOfACandidateWhichNeedsThisMember(t *testing.T) {
	const sender, self = 1, 2
	for _, c := range []struct{ theirVoters, want []uint64 }{
		{[]uint64{sender, self, 3}, []uint64{sender, self, 3}},
		{[]uint64{sender, 3}, nil},
		{[]uint64{self}, nil}, // a learner that has missed the promotion of others
	} {
		if got := electorate(sender, self, c.theirVoters); !slices.Equal(got, c.want) {
			t.Errorf("of the voters %v, %v count, want %v", c.theirVoters, got, c.want)
		}
	}
}
