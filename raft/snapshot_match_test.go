// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
	"github.com/cleatd/cleat/raft/logstore"
)

// scriptedLeader sends messages of member 1 to member 2, which runs alone and has no
// vote. In its logs the entry at index i of term t has the command "i/t".
type scriptedLeader struct {
	*cluster
	term   uint64
	termAt func(index uint64) uint64
}

func newScriptedLeader(t *testing.T, kind string, with ...func(*Config)) *scriptedLeader {
	c := newCluster(t)
	c.with = func(o *Config) { steady(o); o.LogStore = kind }
	c.start(2, with...)
	return &scriptedLeader{cluster: c, term: 2, termAt: func(uint64) uint64 { return 2 }}
}

// overwrite makes it the leader of the next term, with new entries from an index on.
func (l *scriptedLeader) overwrite(from uint64) {
	l.term++
	before, term := l.termAt, l.term
	l.termAt = func(index uint64) uint64 {
		if index >= from {
			return term
		}
		return before(index)
	}
}

func (l *scriptedLeader) header() hraft.RPCHeader {
	id := []byte(serverID(1))
	return hraft.RPCHeader{ProtocolVersion: hraft.ProtocolVersionMax, ID: id, Addr: id}
}

func (l *scriptedLeader) commands(last uint64) []string {
	var commands []string
	for index := uint64(1); index <= last; index++ {
		commands = append(commands, fmt.Sprintf("%d/%d", index, l.termAt(index)))
	}
	return commands
}

// send sends the entries after previous up to last, and reports whether they were accepted.
func (l *scriptedLeader) send(previous, last, commit uint64) bool {
	request := &hraft.AppendEntriesRequest{RPCHeader: l.header(), Term: l.term, PrevLogEntry: previous, LeaderCommitIndex: commit}
	if previous > 0 {
		request.PrevLogTerm = l.termAt(previous)
	}
	for i, command := range l.commands(last)[previous:] {
		index := previous + 1 + uint64(i)
		request.Entries = append(request.Entries, &hraft.Log{Index: index, Term: l.termAt(index), Data: groupOf(command)})
	}
	response, err := l.members[2].transport.HandleAppendEntries(request, make(chan hraft.RPCResponse, 1))
	return err == nil && response.Success
}

func (l *scriptedLeader) mustSend(previous, last, commit uint64) {
	l.t.Helper()
	if !l.send(previous, last, commit) {
		l.t.Fatalf("the entries after %d up to %d were refused", previous, last)
	}
}

func (l *scriptedLeader) install(index uint64) error {
	if err := l.sendCheckpoint(index); err != nil {
		return err
	}
	return l.sendToken(index)
}

func (l *scriptedLeader) sendCheckpoint(index uint64) error {
	data, err := json.Marshal(machineState{Index: index, Commands: l.commands(index)})
	if err != nil {
		return err
	}
	return l.members[2].ReceiveCheckpoint(l.t.Context(), 1, bytes.NewReader(data))
}

func (l *scriptedLeader) sendToken(index uint64) error {
	response, err := l.members[2].transport.HandleInstallSnapshot(&hraft.InstallSnapshotRequest{
		RPCHeader: l.header(), SnapshotVersion: 1, Term: l.term, LastLogIndex: index, LastLogTerm: l.termAt(index),
		Configuration: hraft.EncodeConfiguration(hraftConfiguration(1)), ConfigurationIndex: 1, Size: transport.TokenSize,
	}, bytes.NewReader(make([]byte, transport.TokenSize)))
	if err == nil && !response.Success {
		return fmt.Errorf("the checkpoint at entry %d was refused", index)
	}
	return err
}

func (l *scriptedLeader) mustInstall(index uint64) {
	l.t.Helper()
	if err := l.install(index); err != nil {
		l.t.Fatal(err)
	}
}

// wantLog checks that the follower has exactly the leader's entries up to last, also
// after a restart.
func (l *scriptedLeader) wantLog(last uint64) {
	l.t.Helper()
	for range 2 {
		m := l.members[2]
		if got := m.Status().Last; got != last {
			l.t.Fatalf("the follower claims entry %d, want %d", got, last)
		}
		l.mustSend(last, last, last)
		if err := m.awaitApplied(timeout(l.t), last); err != nil {
			l.t.Fatal(err)
		}
		if got, want := m.state.commands(), l.commands(last); !slices.Equal(got, want) {
			l.t.Fatalf("the follower has applied %q, want %q", got, want)
		}
		l.kill(2)
		l.start(2)
	}
}

func withEachLogStore(t *testing.T, test func(t *testing.T, l *scriptedLeader)) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) { test(t, newScriptedLeader(t, kind)) })
	}
}

// After a lost response the leader repeats a message, or goes further back.
func TestSnapshotMatch_AcceptsRepeatedMessages(t *testing.T) {
	withEachLogStore(t, func(_ *testing.T, l *scriptedLeader) {
		l.mustInstall(10)
		for _, m := range [][2]uint64{{3, 6}, {10, 12}, {10, 12}, {10, 10}, {0, 4}, {7, 13}} {
			l.mustSend(m[0], m[1], min(m[1], 11))
		}
		l.wantLog(13)
	})
}

func TestSnapshotMatch_RefusesAnotherHistory(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		l.mustInstall(10)
		l.overwrite(9)
		for _, previous := range []uint64{9, 10} {
			if l.send(previous, 12, 12) {
				t.Errorf("accepted the entries after %d", previous)
			}
		}
	})
}

func TestSnapshotMatch_KeepsAcknowledgedEntriesAfterACheckpoint(t *testing.T) {
	withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
		l.mustInstall(10)
		l.mustSend(10, 15, 10)
		for _, index := range []uint64{8, 10, 12} {
			l.mustInstall(index)
		}
		if times := l.members[2].installedTimes(); times != 1 {
			t.Errorf("installed %d checkpoints, want 1", times)
		}
		l.wantLog(15)
	})
}

// The follower's own snapshot truncates the checkpoint's last entry just before hraft
// looks for it.
func TestSnapshotMatch_KeepsAcknowledgedEntriesDuringASnapshot(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			l := newScriptedLeader(t, kind, func(c *Config) { c.SegmentBytes = 4 << 10 })
			m := l.members[2]
			l.mustSend(0, 200, 0) // fills a segment
			l.mustSend(200, 205, 200)
			if err := m.awaitApplied(timeout(t), 200); err != nil {
				t.Fatal(err)
			}
			flushing, flushed := make(chan struct{}), make(chan struct{})
			m.state.mu.Lock()
			m.state.onWrite = sync.OnceValue(func() error { close(flushing); <-flushed; return nil })
			m.state.mu.Unlock()
			m.TrimLog(0)
			<-flushing
			finishSnapshot := sync.OnceFunc(func() {
				close(flushed)
				if err := l.sendCheckpoint(200); err != nil { // waits for the snapshot
					t.Error(err)
				}
			})
			// hraft's main loop reports the leader of a new term before it reads the log.
			m.raft.RegisterObserver(hraft.NewObserver(nil, false, func(*hraft.Observation) bool { finishSnapshot(); return false }))
			l.overwrite(206)
			_ = l.sendToken(200) // of an earlier attempt; it may be refused
			l.mustInstall(200)
			l.wantLog(205)
		})
	}
}

func TestSnapshotMatch_KeepsAcknowledgedEntriesAfterAReadError(t *testing.T) {
	for _, cause := range []error{syscall.EIO, hraft.ErrLogNotFound} {
		t.Run(cause.Error(), func(t *testing.T) {
			l := newScriptedLeader(t, logstore.WAL, func(c *Config) {
				c.Fatal = func(error) {}
				c.faults.log = func(s logstore.Store) logstore.Store { return unreadableLog{s, 10, cause} }
			})
			l.mustSend(0, 200, 5) // more than the log caches
			if err := l.install(10); err == nil || !errors.Is(l.members[2].failed(), cause) {
				t.Errorf("the reply is %v, and the member's failure %v", err, l.members[2].failed())
			}
			l.kill(2)
			l.start(2)
			l.wantLog(200)
		})
	}
}

// The follower's log is that of a former leader, and reaches as far as the checkpoint
// or further.
func TestSnapshotMatch_EndsTheLogAtAnInstalledCheckpoint(t *testing.T) {
	for _, stale := range []uint64{9, 10, 11, 20} {
		withEachLogStore(t, func(t *testing.T, l *scriptedLeader) {
			l.mustSend(0, stale, 3)
			l.overwrite(5)
			l.mustInstall(10)
			if last := l.members[2].Status().Last; last != 10 {
				t.Errorf("a log up to %d claims entry %d after the checkpoint, want 10", stale, last)
			}
			l.mustSend(10, 12, 10)
			l.wantLog(12)
		})
	}
}

// As the leader it would write to a log that is being rewound or checked. The transport
// calls Raft in both steps.
func TestSnapshotMatch_WinsNoVoteDuringAnInstallation(t *testing.T) {
	for _, stale := range []uint64{9, 20} {
		t.Run(fmt.Sprint("log up to ", stale), func(t *testing.T) {
			var step atomic.Pointer[func()]
			l := newScriptedLeader(t, logstore.WAL, withTransport(func(c *transport.Config) {
				started := c.Raft
				c.Raft = func() *hraft.Raft {
					if do := step.Load(); do != nil {
						(*do)()
					}
					return started()
				}
			}))
			l.start(3)
			m := l.members[2]
			winsVote := func() bool {
				var response hraft.RequestVoteResponse
				request := &hraft.RequestVoteRequest{RPCHeader: m.transport.Header(), Term: 4, LastLogIndex: 10, LastLogTerm: 3}
				return m.transport.RequestVote(serverID(3), hraft.ServerAddress(address(3)), request, &response) == nil && response.Granted
			}
			l.mustSend(0, stale, 3)
			l.overwrite(5)
			var won []bool
			step.Store(new(func() {
				if m.installedTimes() > 0 {
					won = append(won, winsVote())
				}
			}))
			l.mustInstall(10)
			step.Store(nil)
			if len(won) == 0 || slices.Contains(won, true) {
				t.Errorf("votes during the installation: %v, want only refusals", won)
			}
			if !winsVote() {
				t.Error("no vote after the installation")
			}
		})
	}
}

// crashAtEachWrite runs act on a follower that crashes at its first write, its second,
// and so on, and then check on one that was started again.
func crashAtEachWrite(t *testing.T, prepare, act, check func(*scriptedLeader)) {
	for writes := range 12 {
		withEachLogStore(t, func(_ *testing.T, l *scriptedLeader) {
			prepare(l)
			l.kill(2)
			p := &crasher{writes: 1 << 20}
			m := l.start(2, p.faults)
			l.mustSend(0, 0, 0) // hraft panics if it cannot save a new term
			m.state.mu.Lock()
			m.state.onWrite = p.write
			m.state.mu.Unlock()
			p.mu.Lock()
			p.writes = writes
			p.mu.Unlock()
			act(l)
			p.crash()
			l.kill(2)
			l.start(2)
			check(l)
		})
	}
}

func TestSnapshotMatch_MayCrashWhileALongerLogIsReplaced(t *testing.T) {
	crashAtEachWrite(t, func(l *scriptedLeader) {
		l.mustSend(0, 20, 3)
		l.overwrite(5)
	}, func(l *scriptedLeader) {
		_ = l.install(10) // it may crash
	}, func(l *scriptedLeader) {
		if m := l.members[2]; m.state.AppliedIndex() == 10 && m.Status().Last != 10 {
			l.t.Fatalf("the state is that of the checkpoint, and the log ends at %d", m.Status().Last)
		}
		l.mustInstall(10)
		l.mustSend(10, 12, 10)
		l.wantLog(12)
	})
}

func TestSnapshotMatch_KeepsTheCommitIndex(t *testing.T) {
	l := newScriptedLeader(t, logstore.WAL)
	l.mustInstall(10)
	l.mustSend(10, 10, 10)
	if commit := l.members[2].Status().Commit; commit != 10 {
		t.Errorf("commit index %d, want 10", commit)
	}
}
