// SPDX-License-Identifier: Apache-2.0

package state

import (
	"errors"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/lease"
)

var breakTime = time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)

// Each history knows nothing of the others, or only the revision with which the last one began.
func TestFirstRevision_IsAboveEveryEarlierHistory(t *testing.T) {
	var began, reached int64
	now := breakTime
	for i, pause := range []time.Duration{time.Second, time.Hour, time.Second, time.Second, 24 * time.Hour, time.Minute, 0} {
		began = FirstRevision([]int64{5, began}[i%2], now)
		if began <= reached {
			t.Errorf("history %d begins at %d, but clients have seen %d", i, began, reached)
		}
		reached, now = began+int64(pause.Seconds())*(revisionsPerSecond-1), now.Add(pause)
	}
}

func TestFirstRevision_DailyBreaksKeep14Digits(t *testing.T) {
	var known int64
	for day := range 25 * 365 {
		known = FirstRevision(known, breakTime.AddDate(0, 0, day)) + 1e6
	}
	if known >= 1e14 {
		t.Errorf("the revision is %d", known)
	}
}

func TestFirstRevision_WrongClocks(t *testing.T) {
	known := ClockRevision(breakTime)
	for _, now := range []time.Time{{}, time.Unix(0, 0), breakTime.Add(-time.Hour), breakTime, breakTime.AddDate(500, 0, 0)} {
		if first := FirstRevision(known, now); first < known+blindStep || first >= 1<<53 {
			t.Errorf("at %v: %d, after %d", now, first, known)
		}
	}
}

// followerAtFive returns a machine of the newest format that follows cluster 42, and has the key k.
func followerAtFive(t *testing.T) *Machine {
	t.Helper()
	m := newMachine(t)
	self := MemberSetCommand(Identity{Root: true}, Member{ID: 1, Name: "one", Format: Format})
	change := kv.Change{Main: 5, Key: []byte("k"), Record: kv.NewRecord([]byte("k"), nil, 5, 5, 1, 0)}
	mustFollow(t, m, FormCommand(1), self, FormatCommand(Format), FollowCommand(42), ReplayCommand(1, []kv.Change{change}))
	return m
}

func TestNewHistory_RaisesAndCompactsWhereWritesMayBeLost(t *testing.T) {
	put := PutCommand(Identity{Root: true}, &pb.PutRequest{Key: []byte("other")})
	for name, c := range map[string]struct {
		commands [][]byte
		raised   int64 // or zero
		lineage  Lineage
	}{
		"a take-over":                 {[][]byte{TakeOverCommand()}, 0, Lineage{42: 5, 1: 5}},
		"a forced take-over":          {[][]byte{ForcedTakeOverCommand(100)}, 100, Lineage{42: 5, 1: 100}},
		"one with an outdated choice": {[][]byte{ForcedTakeOverCommand(5)}, 5 + blindStep, Lineage{42: 5, 1: 5 + blindStep}},
		"a recovery":                  {[][]byte{TakeOverCommand(), put, RecoverCommand(2, 1, 100)}, 100, Lineage{42: 5, 1: 6, 2: 100}},
		"a recovery while it follows": {[][]byte{RecoverCommand(2, 1, 100)}, 0, Lineage{42: 5, 1: 5, 2: 5}},
	} {
		m := followerAtFive(t)
		mustFollow(t, m, c.commands...)
		wantLineage(t, m, name, c.lineage)
		if got := m.Store().Revision(); got != max(c.raised, 5) {
			t.Errorf("%s: the revision is %d", name, got)
		}
		key := kv.Range{Key: []byte("k")}
		if now, err := m.Store().Range(key, kv.ReadOptions{}); err != nil || len(now.Records) != 1 {
			t.Errorf("%s: the key is %v, %v", name, now.Records, err)
		}
		_, err := m.Store().Range(key, kv.ReadOptions{Revision: max(c.raised-1, 5)})
		if errors.Is(err, kv.ErrCompacted) != (c.raised != 0) {
			t.Errorf("%s: a read of the former history: %v", name, err)
		}
	}
}

func TestForcedTakeOver_NeedsItsFormat(t *testing.T) {
	m := newFollower(t)
	_, err := ParseResult(mustApply(t, m, m.AppliedIndex()+1, ForcedTakeOverCommand(100))[0])
	if !errors.Is(err, ErrFormat) || m.Source() == 0 {
		t.Errorf("%v, and the source is %d", err, m.Source())
	}
}

func TestNewHistory_GivesLeasesTheirWholeTTL(t *testing.T) {
	root := Identity{Root: true}
	for name, commands := range map[string][][]byte{
		"forced take-over": {ForcedTakeOverCommand(100)},
		"recovery":         {TakeOverCommand(), RecoverCommand(8, 1, 100)},
		"unfence": {
			TakeOverCommand(), fenceCommand(RaiseFence, 7, 0), fenceCommand(CloseFence, 7, 2), UnfenceCommand(root, 7, 100),
		},
	} {
		m := newMachine(t)
		mustApply(t, m, 1, MemberSetCommand(root, Member{ID: 1, Name: "one", Format: Format}), FormatCommand(Format),
			FollowCommand(42), ReplayLeasesCommand([]lease.Lease{{ID: 5, TTL: 60, Remaining: 10}}, nil))
		mustApply(t, m, 2, commands...)
		restarted := withMaxFormat(t, m, Format, func(err error) { t.Error(err) })
		if l, _ := restarted.Leases().Lookup(5); l.Remaining != 60 {
			t.Errorf("%s: the lease is %+v", name, l)
		}
	}
}
