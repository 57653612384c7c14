// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"errors"
	"fmt"
	"io"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/storage"
)

// applier passes committed entries from hraft to the machine. hraft calls
// ApplyBatch, Snapshot and Restore on one goroutine, the apply goroutine, and
// Persist on another.
type applier struct {
	*core
	forwarder *forwarder

	// skipTo is the index that the machine had when it was opened, or got with
	// a checkpoint: it has applied the entries up to there.
	skipTo atomic.Uint64

	// unawaited is forwarder.unawaited. As a method value it would be allocated for each entry.
	unawaited func(command []byte) bool
	// awaitSynced is storage.Log.AwaitSynced, or a test's function.
	awaitSynced func(first, last uint64) (uint64, error)

	mu      sync.Mutex          // held while entries are applied; protects what follows
	last    storage.Position    // of the last applied entry
	members hraft.Configuration // the newest committed configuration

	installed uint64 // index of the last checkpoint since the start; guarded by mu

	lastApplied atomic.Pointer[storage.Position] // a copy of last that needs no lock

	configurationIndex atomic.Uint64 // of the newest committed configuration
	wasMember          bool          // a committed configuration contained this member
	removed            bool          // a later one did not

	// The buffers of ApplyBatch are reused.
	entries     []Entry
	commands    [][]byte
	localGroups []localGroup
}

// localGroup is a group of this member's proposals whose entry is being
// applied.
type localGroup struct {
	group       *group
	first, last int // its commands are first to last-1
	term        uint64
}

// locate reads the term and the configuration at the machine's index from the log, when the
// member starts. A leader may need both for a checkpoint before it can commit anything.
func (a *applier) locate(log *storage.Log, applied uint64) error {
	for a.last.Index < applied {
		var l hraft.Log
		if err := log.GetLog(a.last.Index+1, &l); err != nil {
			return err
		}
		if l.Type == hraft.LogConfiguration {
			a.configurationIndex.Store(l.Index)
			a.members = hraft.DecodeConfiguration(l.Data)
		}
		a.last = storage.Position{Index: l.Index, Term: l.Term}
	}
	a.lastApplied.Store(new(a.last))
	return nil
}

// ApplyBatch applies committed entries and completes the proposals in them. Its
// own result means nothing to hraft.
//
// A leader with a slow disk applies the entries that it has fsynced, and then waits for
// the next ones. Otherwise committed entries would wait for later writes, and the
// watchdog would kill the member.
func (a *applier) ApplyBatch(logs []*hraft.Log) []any {
	none := make([]any, len(logs))
	for len(logs) > 0 {
		synced, err := a.awaitSynced(logs[0].Index, logs[len(logs)-1].Index)
		if err != nil || a.failed() != nil {
			break
		}
		n := sort.Search(len(logs), func(i int) bool { return logs[i].Index > synced })
		if !a.apply(logs[:n]) {
			break
		}
		logs = logs[n:]
	}
	return none
}

// apply applies entries that this member has fsynced. It returns false if the member
// must stop.
func (a *applier) apply(logs []*hraft.Log) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.decode(logs); err != nil {
		a.fail(err)
		return false
	}
	newest := storage.Position{Index: logs[len(logs)-1].Index, Term: logs[len(logs)-1].Term}
	a.broadcastCommit(newest)
	var results [][]byte
	if len(a.entries) > 0 {
		results = a.machine.Apply(a.entries)
	}
	if len(results) != len(a.commands) {
		a.fail(fmt.Errorf("apply entries %d to %d: the state machine returned %d results for %d commands",
			logs[0].Index, logs[len(logs)-1].Index, len(results), len(a.commands)))
		return false
	}
	if a.failed() != nil {
		return false
	}
	first := 0
	for _, e := range a.entries {
		a.forwarder.keepResults(e, results[first:first+len(e.Commands)])
		first += len(e.Commands)
	}
	if newest.Index >= a.last.Index { // hraft applies entries from before the start again
		a.last = newest
		a.lastApplied.Store(new(newest))
	}
	a.progress.advance(newest.Index)
	a.notifyIfRemoved()
	for _, g := range a.localGroups {
		a.queue.complete(g.group, results[g.first:g.last], g.term)
		a.load.Commits.Observe(time.Since(g.group.created))
	}
	return true
}

// decode decodes the entries that the machine has not applied yet.
func (a *applier) decode(logs []*hraft.Log) error {
	clear(a.entries)
	clear(a.commands)
	clear(a.localGroups)
	a.entries, a.commands, a.localGroups = a.entries[:0], a.commands[:0], a.localGroups[:0]
	for _, l := range logs {
		if l.Type == hraft.LogConfiguration {
			a.setConfiguration(hraft.DecodeConfiguration(l.Data), l.Index)
		}
		if l.Type != hraft.LogCommand || l.Index <= a.skipTo.Load() {
			continue
		}
		first := len(a.commands)
		var err error
		a.commands, err = appendGroup(a.commands, l.Data)
		if err != nil {
			return fmt.Errorf("apply entry %d: %w", l.Index, err)
		}
		unawaited := a.unawaited
		if g := a.queue.committed(l.Data); g != nil {
			g.index, unawaited = l.Index, nil
			a.localGroups = append(a.localGroups, localGroup{g, first, len(a.commands), l.Term})
		}
		if commands := a.commands[first:]; len(commands) > 0 {
			a.entries = append(a.entries, Entry{Index: l.Index, Term: l.Term, Commands: commands, Unawaited: unawaited})
		}
	}
	return nil
}

// setConfiguration records a committed configuration. A new member also applies
// older ones, which do not contain it yet.
func (a *applier) setConfiguration(c hraft.Configuration, index uint64) {
	if index >= a.configurationIndex.Load() {
		a.configurationIndex.Store(index)
		a.members = c
	}
	if _, listed := findServer(c.Servers, a.id); listed {
		a.wasMember = true
	} else if a.wasMember {
		a.removed = true
	}
}

// notifyIfRemoved follows the application of entries, so that Config.Removed finds in the machine
// what the cluster has recorded before the removal.
func (a *applier) notifyIfRemoved() {
	if a.removed {
		a.notifyRemoved()
	}
}

// Apply is required by hraft, which calls ApplyBatch.
func (a *applier) Apply(l *hraft.Log) any { return a.ApplyBatch([]*hraft.Log{l})[0] }

// Snapshot copies nothing: the state is on the machine's disk.
func (a *applier) Snapshot() (hraft.FSMSnapshot, error) { return (*snapshot)(a), a.failed() }

// Restore installs a checkpoint that has been received before; hraft knows only
// the token.
func (a *applier) Restore(token io.ReadCloser) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	meta, err := a.install()
	if err != nil {
		return errors.Join(err, token.Close())
	}
	a.skipTo.Store(meta.Index)
	a.installed = meta.Index
	a.last = storage.Position{Index: meta.Index, Term: meta.Term}
	a.setConfiguration(meta.Configuration, meta.ConfigurationIndex)
	a.notifyIfRemoved()
	a.progress.advance(meta.Index)
	a.lastApplied.Store(new(a.last))
	return token.Close()
}

// snapshot is the applier as hraft's snapshot.
type snapshot applier

// Persist makes the machine durable up to the snapshot's index before the
// snapshot is written.
func (s *snapshot) Persist(to hraft.SnapshotSink) error {
	sink := to.(*storage.SnapshotSink)
	if err := s.machine.Persist(sink.Index()); err != nil {
		err = fmt.Errorf("make the state durable up to entry %d: %w", sink.Index(), err)
		s.fail(err)
		return err
	}
	sink.MarkDurable()
	return sink.Close()
}

func (s *snapshot) Release() {}

// progress is the index up to which entries have been applied, barriers and
// configurations included. hraft's AppliedIndex counts entries that only wait
// to be applied.
type progress struct {
	applied     atomic.Uint64
	waiterCount atomic.Int32 // lets advance return without the lock if nobody waits

	mu      sync.Mutex
	waiters []waiter
}

type waiter struct {
	index uint64
	done  chan struct{}
}

// advance is called by the apply goroutine only. It ignores entries from before
// the start that hraft applies again.
func (p *progress) advance(index uint64) {
	if index <= p.applied.Load() {
		return
	}
	p.applied.Store(index)
	if p.waiterCount.Load() == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	kept := p.waiters[:0]
	for _, w := range p.waiters {
		if w.index > index {
			kept = append(kept, w)
			continue
		}
		close(w.done)
	}
	clear(p.waiters[len(kept):])
	p.waiters = kept
	p.waiterCount.Store(int32(len(kept)))
}

// await returns a channel that is closed when index has been applied.
func (p *progress) await(index uint64) <-chan struct{} {
	w := waiter{index, make(chan struct{})}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiterCount.Store(int32(len(p.waiters) + 1))
	if p.applied.Load() >= index {
		p.waiterCount.Store(int32(len(p.waiters)))
		close(w.done)
		return w.done
	}
	p.waiters = append(p.waiters, w)
	return w.done
}
