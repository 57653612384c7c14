// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
	"github.com/cleatd/cleat/raft/logstore"
)

// followerAt20 returns a leader whose follower has installed a checkpoint at entry 10 of
// term 2, and has applied the entries up to 20, those from 15 on in term 3.
func followerAt20(t *testing.T, with ...func(*Config)) *scriptedLeader {
	l := newScriptedLeader(t, logstore.BoltDB, with...)
	l.mustInstall(10)
	l.overwrite(15)
	l.mustSend(10, 20, 20)
	if err := l.members[2].awaitApplied(timeout(t), 20); err != nil {
		t.Fatal(err)
	}
	return l
}

// A majority has returned from old disk images. The follower has the last copy of the rest.
func TestDivergence_KeepsTheStateFromALeaderThatLacksIt(t *testing.T) {
	for name, x := range map[string]struct {
		newFrom uint64 // the leader's entries before it have term 2
		first   func(*scriptedLeader)
	}{
		"entries that the snapshot covers":      {8, func(l *scriptedLeader) { l.send(7, 9, 9) }},
		"entries after an applied one":          {12, func(l *scriptedLeader) { l.send(20, 30, 30) }},
		"a longer log of an earlier term":       {28, func(l *scriptedLeader) { l.send(27, 30, 30) }},
		"a checkpoint before the applied entry": {12, func(l *scriptedLeader) { _ = l.install(18) }},
		"a checkpoint at the applied entry":     {12, func(l *scriptedLeader) { _ = l.install(20) }},
		"a checkpoint of an earlier term":       {28, func(l *scriptedLeader) { _ = l.install(25) }},
	} {
		t.Run(name, func(t *testing.T) {
			l := followerAt20(t)
			m, want := l.members[2], l.commands(20)
			l.termAt = func(uint64) uint64 { return 2 }
			l.overwrite(x.newFrom)
			x.first(l)
			_ = l.install(30) // by itself it looks like a continuation
			if got := m.state.commands(); !slices.Equal(got, want) {
				t.Fatalf("the state is now %q", got)
			}
			if err := receive(t, m.fatal); !errors.Is(err, ErrDiverged) {
				t.Errorf("stopped with %v, want %v", err, ErrDiverged)
			}
		})
	}
}

// startInLaterTerm starts member 1 as a sole voter whose short history ends in a later term.
func (l *scriptedLeader) startInLaterTerm(with ...func(*Config)) *member {
	leader := l.start(1, with...)
	for leader.sync(l.t); leader.raft.CurrentTerm() <= l.term; leader.sync(l.t) {
		l.kill(1)
		leader = l.start(1, with...)
	}
	return leader
}

// offerCheckpointOf lets the leader try to send a checkpoint to member 2, as hraft would.
func (l *scriptedLeader) offerCheckpointOf(leader *member) (*hraft.InstallSnapshotResponse, error) {
	l.t.Helper()
	meta, checkpoint, err := leader.store.Snapshots.Open("newest")
	if err != nil {
		l.t.Fatal(err)
	}
	defer checkpoint.Close()
	request := &hraft.InstallSnapshotRequest{
		RPCHeader: leader.transport.Header(), Term: meta.Term, LastLogIndex: meta.Index, LastLogTerm: meta.Term,
		SnapshotVersion: meta.Version, Size: meta.Size,
		Configuration: hraft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex,
	}
	response := new(hraft.InstallSnapshotResponse)
	return response, leader.transport.InstallSnapshot(serverID(2), hraft.ServerAddress(address(2)), request, response, checkpoint)
}

func (l *scriptedLeader) wantDivergenceShown(leader *member) {
	l.t.Helper()
	if _, err := l.offerCheckpointOf(leader); err == nil {
		l.t.Error("the checkpoint was delivered")
	}
	if err := l.members[2].failed(); !errors.Is(err, ErrDiverged) {
		l.t.Errorf("the follower has stopped with %v, want %v", err, ErrDiverged)
	}
}

func TestDivergence_ShowsInACheckpointThatIsRefused(t *testing.T) {
	l, refusal := followerAt20(t), errors.New("older than the store")
	leader := l.startInLaterTerm(withTransport(func(c *transport.Config) {
		c.SendCheckpoint = func(hraft.ServerID, string, uint64, *transport.OutgoingCheckpoint) error { return refusal }
	}))
	if applied := leader.Status().Applied; applied >= 20 {
		t.Fatalf("the checkpoint would be at entry %d; want one before entry 20", applied)
	}
	l.wantDivergenceShown(leader)
}

// The follower's digest disputes the leader's, as long as no third member decides.
func TestDivergence_ShowsInACheckpointThatIsWithheld(t *testing.T) {
	l := followerAt20(t)
	leader := l.startInLaterTerm()
	leader.digests.disputed.Store(20)
	l.wantDivergenceShown(leader)
}

// The follower was down while the leader truncated the entry that hraft would send next.
// Its entry 20 has term 3, and the checkpoint by itself looks like a continuation.
func TestDivergence_ShowsInTheLogBeforeACheckpoint(t *testing.T) {
	for name, laterTerm := range map[string]bool{"an earlier term": false, "a later term": true} {
		t.Run(name, func(t *testing.T) {
			l := followerAt20(t)
			want := l.commands(20)
			l.overwrite(21)
			l.mustSend(20, 40, 20) // not committed, so the end of its log proves nothing
			if laterTerm {
				l.startInLaterTerm()
			} else {
				l.start(1)
			}
			for i := range 25 {
				l.members[1].write(t, fmt.Sprint("other ", i))
			}
			l.kill(1)
			l.wantDivergenceShown(l.startInLaterTerm())
			if got := l.members[2].state.commands(); !slices.Equal(got, want) {
				t.Errorf("the state is now %q", got)
			}
		})
	}
}

// Old disk images have old terms, and the follower ignores such a leader's entries.
func TestDivergence_DeposesALeaderWithoutACheckpoint(t *testing.T) {
	l := followerAt20(t)
	leader := l.start(1)
	leader.sync(t)
	leader.digests.disputed.Store(20)
	if response, err := l.offerCheckpointOf(leader); err != nil || response.Success || response.Term != l.term {
		t.Errorf("hraft gets %+v, %v; want a refusal in term %d, which makes it step down", response, err, l.term)
	}
}

// Another goroutine closes the network of a member that has failed, and may be late.
func TestDivergence_RefusesACheckpointBeforeTheNetworkCloses(t *testing.T) {
	var m *member
	l := followerAt20(t, withTransport(func(c *transport.Config) { c.Fail = func(err error) { m.failure.Store(&err) } }))
	m, want := l.members[2], l.commands(20)
	l.overwrite(12)
	l.send(20, 30, 30)
	if err := l.install(30); !errors.Is(err, ErrDiverged) {
		t.Errorf("install: %v, want %v", err, ErrDiverged)
	}
	if got := m.state.commands(); !slices.Equal(got, want) {
		t.Errorf("the state is now %q", got)
	}
}

// A deposed leader's log may differ from what its successor has committed.
func TestDivergence_IgnoresADeposedLeader(t *testing.T) {
	l := followerAt20(t)
	deposed := &scriptedLeader{cluster: l.cluster, term: 2, termAt: func(uint64) uint64 { return 2 }}
	if deposed.send(20, 25, 14) || deposed.install(25) == nil {
		t.Error("accepted a message of an earlier term")
	}
	l.wantLog(20)
}

// The guard of the log would take the conflict for a truncation, and delete all entries.
func TestDivergence_KeepsALogWhoseFirstEntryConflicts(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		m := l.members[2]
		l.mustSend(0, 10, 10)
		if err := errors.Join(m.awaitApplied(timeout(t), 10), m.raft.Snapshot().Error()); err != nil {
			t.Fatal(err)
		}
		l.overwrite(11)
		l.mustSend(10, 20, 20)
		if err := errors.Join(m.awaitApplied(timeout(t), 20), m.store.Guarded.DeleteRange(1, 5)); err != nil {
			t.Fatal(err)
		}
		l.termAt = func(index uint64) uint64 { return min(2+index/6, 3) }
		l.send(5, 12, 12)
		if last, err := m.store.Log.LastIndex(); last != 20 || err != nil {
			t.Errorf("the log ends at %d, %v, want 20", last, err)
		}
		if err := m.failed(); !errors.Is(err, ErrDiverged) {
			t.Errorf("stopped with %v, want %v", err, ErrDiverged)
		}
	})
}

// A leader that has lost the entries from 6 on arrives while the follower still applies them.
func TestDivergence_KeepsCommittedEntriesThatAreNotYetApplied(t *testing.T) {
	for name, accepted := range map[string]func(*scriptedLeader) bool{
		"entries":               func(l *scriptedLeader) bool { return l.send(5, 15, 15) },
		"a probe":               func(l *scriptedLeader) bool { return l.send(12, 12, 0) },
		"an earlier checkpoint": func(l *scriptedLeader) bool { return l.install(10) == nil },
		"a checkpoint":          func(l *scriptedLeader) bool { return l.install(12) == nil },
	} {
		t.Run(name, func(t *testing.T) {
			l := newScriptedLeader(t, logstore.WAL, func(c *Config) { c.Fatal = func(error) {} })
			m, committed := l.members[2], l.termAt
			entered, release := m.state.block()
			defer release()
			l.mustSend(0, 12, 12)
			<-entered
			l.overwrite(6)
			response := make(chan bool, 1)
			go func() { response <- accepted(l) }()
			if ok := receive(t, response); ok || !errors.Is(m.failed(), ErrDiverged) {
				t.Errorf("accepted: %t; the member's failure: %v", ok, m.failed())
			}
			release()
			l.kill(2)
			l.start(2)
			l.termAt = committed
			l.wantLog(12)
		})
	}
}

// The majority uses term 3 again, from entry 6 on. Its entries fit the follower's last
// committed one, but not those before.
func TestDivergence_NoticesAReusedTerm(t *testing.T) {
	for _, applied := range []uint64{3, 10} {
		t.Run(fmt.Sprint("applied ", applied), func(t *testing.T) {
			l := newScriptedLeader(t, logstore.WAL, func(c *Config) { c.Fatal = func(error) {} })
			m := l.members[2]
			l.overwrite(11)
			l.mustSend(0, 12, applied)
			if err := m.awaitApplied(timeout(t), applied); err != nil {
				t.Fatal(err)
			}
			_, release := m.state.block()
			defer release()
			l.mustSend(12, 12, 12)
			l.term = 2
			l.overwrite(6)
			l.term = 4
			if ok := l.send(8, 8, 0); ok || !errors.Is(m.failed(), ErrDiverged) {
				t.Errorf("accepted: %t; the member's failure: %v", ok, m.failed())
			}
		})
	}
}
