// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
	"github.com/cleatd/cleat/raft/internal/transport"
	"github.com/cleatd/cleat/raft/logstore"
)

func hraftConfiguration(member uint64) hraft.Configuration {
	return hraft.Configuration{Servers: []hraft.Server{{ID: serverID(member), Address: hraft.ServerAddress(address(member))}}}
}

// smallLog makes members truncate their logs early.
func smallLog(c *Config) {
	c.SnapshotBytes, c.TrailingBytes = 2<<10, 1
	c.SegmentBytes = 4 << 10
}

// truncateLog writes until the log is truncated after entry past, and the
// segment with that entry is deleted: raft-wal reads entries as long as their
// segment exists.
func truncateLog(t testing.TB, m *member, past uint64) {
	t.Helper()
	i := 0
	eventually(t, func() error {
		m.write(t, fmt.Sprintf("%d after %d %s", i, past, strings.Repeat("x", 500)))
		i++
		if first := m.Status().First; first <= past+20 {
			return fmt.Errorf("the log begins at entry %d", first)
		}
		return nil
	})
}

func TestCheckpoint_GoesToAMemberFarBehind(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { smallLog(o); o.LogStore = kind }
			c.startVoters()
			for round := range 3 {
				c.leader().write(t, fmt.Sprint("before ", round))
				away := c.others(c.leader().config.Member)[0].config.Member
				last := c.members[away].Status().Last
				c.kill(away)
				truncateLog(t, c.leader(), last)
				back := c.start(away)
				c.agree(t)
				if back.state.installed == 0 {
					t.Errorf("round %d: it came back without a checkpoint", round)
				}
				if len(back.state.appliedTwice) > 0 {
					t.Errorf("applied twice: %.40q", back.state.appliedTwice)
				}
				c.leader().write(t, fmt.Sprint("after ", round))
				c.agree(t)
				c.kill(away) // it must start from the installed checkpoint
				c.start(away)
				c.agree(t, fmt.Sprint("after ", round))
			}
		})
	}
}

// A former leader that was cut off has entries that no other member has. They
// are replaced, and were never acknowledged.
func TestCheckpoint_ReplacesTheStateOfAFormerLeader(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	c.startVoters()
	old := c.leader()
	old.write(t, "before")
	away := old.config.Member
	c.isolate(away, c.ids(), true)
	lost := make(chan error, 10)
	for i := range cap(lost) {
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), 20*testElectionTimeout)
			defer cancel()
			_, err := old.Propose(ctx, []byte(fmt.Sprint("lost ", i)))
			lost <- err
		}()
	}
	others := c.others(away)
	others[0].write(t, "meanwhile")
	for _, m := range others {
		truncateLog(t, m, old.Status().Last)
	}
	for range cap(lost) {
		if err := receive(t, lost); err == nil {
			t.Error("acknowledged by a member without a majority")
		}
	}
	c.isolate(away, c.ids(), false)
	c.agree(t, "before", "meanwhile")
	if old.installedTimes() == 0 {
		t.Error("it came back without a checkpoint")
	}
	old.write(t, "after")
	c.agree(t, "after")
	for _, line := range old.state.commands() {
		if strings.HasPrefix(line, "lost") {
			t.Errorf("%q is there", line)
		}
	}
}

func TestCheckpoint_GoesToANewMember(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	truncateLog(t, c.start(1), 1)
	for id := uint64(2); id <= 3; id++ {
		m := c.join(id)
		c.promote(id)
		c.agree(t)
		if m.state.installed != 1 {
			t.Errorf("member %d got %d checkpoints, want 1", id, m.state.installed)
		}
	}
	c.kill(c.leader().config.Member)
	c.leader().write(t, "those who were given it go on")
	c.agree(t)
}

// A member crashes at each of its writes, from its start until it has caught
// up, and starts again from what is on the disk.
func TestInstallation_MayCrashAtAnyWrite(t *testing.T) {
	for _, kind := range logStores {
		t.Run(kind, func(t *testing.T) {
			c := newCluster(t)
			c.with = func(o *Config) { smallLog(o); o.LogStore = kind }
			c.start(1)
			c.join(2).stop(t)
			cut := 0
			for steps := 0; ; steps++ {
				leader := c.members[1]
				truncateLog(t, leader, leader.Status().Last)
				p, caughtUp := &crasher{writes: steps}, false
				died := make(chan struct{}, 1)
				p.onCrash = func() {
					select {
					case died <- struct{}{}:
					default:
					}
				}
				m, err := c.tryStart(2, p.faults)
				if err == nil {
					m.state.mu.Lock()
					m.state.onWrite = p.write
					m.state.mu.Unlock()
					caught := m.progress.await(leader.Status().Commit)
					select {
					case <-died:
						cut++
					case <-caught:
						caughtUp = true
					}
					p.crash()
					m.stop(t)
				} else if !strings.Contains(err.Error(), errCrash.Error()) {
					t.Fatalf("%d steps: %v", steps, err)
				}
				done := caughtUp
				m = c.start(2)
				c.agree(t)
				if len(m.state.appliedTwice) > 0 {
					t.Fatalf("%d steps: applied twice: %.40q", steps, m.state.appliedTwice)
				}
				m.stop(t)
				if done {
					break
				}
			}
			if cut < 5 {
				t.Errorf("crashed %d times during an installation: the test showed nothing", cut)
			}
		})
	}
}

// The connection breaks after any part of the checkpoint.
func TestCheckpoint_IsSentAgainAfterAFailure(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	leader := c.start(1)
	truncateLog(t, leader, 1)
	m := c.start(2)
	c.mu.Lock()
	c.failWriteIn = 1
	c.mu.Unlock()
	if err := leader.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	for piece := 2; m.installedTimes() == 0; piece = min(2*piece, 1<<20) {
		eventually(t, func() error {
			c.mu.Lock()
			defer c.mu.Unlock()
			if c.failWriteIn > 0 && m.installedTimes() == 0 {
				return errors.New("nothing was sent yet")
			}
			c.failWriteIn = piece
			return nil
		})
	}
	c.mu.Lock()
	c.failWriteIn = 0
	c.mu.Unlock()
	c.agree(t)
}

func (m *member) installedTimes() int {
	m.state.mu.Lock()
	defer m.state.mu.Unlock()
	return m.state.installed
}

// The member applies a newer entry before hraft installs the checkpoint.
func TestInstallation_RefusesAnOldCheckpoint(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	m.write(t, "x")
	if err := m.ReceiveCheckpoint(t.Context(), 9, strings.NewReader(`{"Index":1}`)); err != nil {
		t.Fatal(err)
	}
	if err := m.store.Installation.Start(storage.NewSnapshotMeta(1, 1, hraftConfiguration(7), 1)); err != nil {
		t.Fatal(err)
	}
	if _, err := m.applier.install(); err == nil || !strings.Contains(err.Error(), "the state is at entry") {
		t.Errorf("install: %v", err)
	}
	if _, err := os.Stat(filepath.Join(m.config.Dir, installingFile)); err == nil {
		t.Error("the intent stayed: the next start would clear the log")
	}
	m.write(t, "y")
	m.stop(t)
	m = open(t, m.dir)
	m.sync(t)
	if got := m.state.commands(); len(got) != 2 {
		t.Errorf("commands %q", got)
	}
}

type uninstallable struct{ PreparedCheckpoint }

func (uninstallable) Install() error { return errDisk }

// A leftover intent must not delete a log that has newer entries.
func TestInstallation_IgnoresAnOldIntent(t *testing.T) {
	m := open(t, t.TempDir(), func(c *Config) { c.Fatal = func(error) {} })
	m.write(t, "x")
	index := m.Status().Applied
	m.write(t, "y")
	path := filepath.Join(m.config.Dir, installingFile)
	m.store.Installation.Hold(uninstallable{&preparedMachine{state: machineState{Index: index}}}, func() {})
	if err := m.store.Installation.Start(storage.NewSnapshotMeta(index, 2, hraftConfiguration(7), 1)); err != nil {
		t.Fatal(err)
	}
	if _, err := m.store.Install(0); !errors.Is(err, errDisk) {
		t.Fatalf("Install: %v, want the checkpoint's error", err)
	}
	m.stop(t)
	if !exists(path) {
		t.Fatal("there is no intent")
	}
	m = open(t, m.dir)
	m.sync(t)
	if got := m.state.commands(); len(got) != 2 {
		t.Errorf("commands %q", got)
	}
	if _, err := os.Stat(path); err == nil {
		t.Error("the intent is still there")
	}
}

func TestInstallation_NamesACorruptIntent(t *testing.T) {
	m := open(t, t.TempDir())
	m.write(t, "x")
	m.stop(t)
	if err := os.WriteFile(filepath.Join(m.config.Dir, installingFile), []byte{1, 2, 3, 4, 5, 6, 7}, 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefused(t, m.dir, logstore.WAL, installingFile, "corrupt")
}

// A founder runs on an image from the time when it was alone, and its cluster reaches it.
func TestReceiveCheckpoint_KeepsTheWritesOfASoleVoter(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	m.write(t, "only here")
	if err := m.ReceiveCheckpoint(t.Context(), 9, strings.NewReader(`{"Index":100}`)); !errors.Is(err, ErrDiverged) {
		t.Fatalf("ReceiveCheckpoint: %v, want ErrDiverged", err)
	}
	if err := receive(t, m.fatal); !errors.Is(err, ErrDiverged) {
		t.Errorf("it stops with %v, want ErrDiverged", err)
	}
}

func TestInstallSnapshot_KeepsTheWritesOfASoleVoter(t *testing.T) {
	m := newCluster(t).start(1)
	m.write(t, "only here")
	index, id := m.raft.LastIndex(), []byte(serverID(9))
	if err := m.ReceiveCheckpoint(t.Context(), 9, strings.NewReader(fmt.Sprintf(`{"Index":%d}`, index))); err != nil {
		t.Fatal(err)
	}
	_, err := m.transport.HandleInstallSnapshot(&hraft.InstallSnapshotRequest{
		ProtocolVersion: hraft.ProtocolVersionMax, ID: id, Addr: id,
		SnapshotVersion: 1, Term: 20, LastLogIndex: index, LastLogTerm: 20, Size: transport.TokenSize,
		Configuration: hraft.EncodeConfiguration(hraftConfiguration(9)), ConfigurationIndex: 2,
	}, strings.NewReader(strings.Repeat("\x00", transport.TokenSize)))
	if !errors.Is(err, ErrDiverged) {
		t.Fatalf("installSnapshot: %v, want ErrDiverged; the state has %q", err, m.state.commands())
	}
	if err := receive(t, m.fatal); !errors.Is(err, ErrDiverged) {
		t.Errorf("it stops with %v, want ErrDiverged", err)
	}
}

func TestReceiveCheckpoint_TakesOneAtATime(t *testing.T) {
	m := open(t, t.TempDir())
	m.sync(t)
	r, w := io.Pipe()
	first := make(chan error, 1)
	go func() { first <- m.ReceiveCheckpoint(t.Context(), 9, r) }()
	if _, err := w.Write([]byte("{")); err != nil { // returns once it is read
		t.Fatal(err)
	}
	if err := m.ReceiveCheckpoint(t.Context(), 9, strings.NewReader("{}")); err == nil {
		t.Error("received a second one meanwhile")
	}
	_ = w.CloseWithError(net.ErrClosed)
	if err := receive(t, first); !errors.Is(err, net.ErrClosed) {
		t.Errorf("an incomplete checkpoint: %v", err)
	}
}

// The former leader's process is frozen, so its stream neither ends nor continues.
func TestReceiveCheckpoint_PrefersTheLeaderToAFrozenSender(t *testing.T) {
	c := newCluster(t)
	c.with = smallLog
	one := c.start(1)
	truncateLog(t, one, 1)
	two := c.start(2)
	stream, frozen := io.Pipe()
	defer frozen.Close()
	first := make(chan error, 1)
	go func() { first <- two.ReceiveCheckpoint(t.Context(), 9, stream) }()
	if _, err := frozen.Write([]byte("{")); err != nil { // returns once it is read
		t.Fatal(err)
	}
	if err := one.AddLearner(timeout(t), 2, address(2)); err != nil {
		t.Fatal(err)
	}
	c.agree(t)
	if err := receive(t, first); !errors.Is(err, errSuperseded) {
		t.Errorf("the frozen transfer: %v, want %v", err, errSuperseded)
	}
}

// The member fails while the installation waits behind entries that are being applied.
func TestInstallation_KeepsTheStateOfAFailedMember(t *testing.T) {
	l := newScriptedLeader(t, logstore.WAL, func(c *Config) { c.Fatal = func(error) {} })
	m := l.members[2]
	l.mustSend(0, 5, 5)
	if err := l.sendCheckpoint(10); err != nil {
		t.Fatal(err)
	}
	if err := m.store.Installation.Start(storage.NewSnapshotMeta(10, l.term, hraftConfiguration(1), 1)); err != nil {
		t.Fatal(err)
	}
	m.fail(ErrDiverged)
	if err := m.applier.Restore(io.NopCloser(nil)); !errors.Is(err, ErrDiverged) {
		t.Errorf("Restore: %v, want the member's failure", err)
	}
	l.kill(2)
	l.start(2)
	l.wantLog(5)
}
