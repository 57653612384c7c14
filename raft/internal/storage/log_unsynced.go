// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"
)

// How a leader writes and sends entries at the same time.
//
// hraft's leader writes an entry, waits for the fsync, and only then sends it
// to the followers, who fsync it too: a commit takes two disk writes in
// sequence. Here a leader's entries count as written as soon as they are in
// newestEntries. From there hraft sends them, while another goroutine writes
// and fsyncs them.
//
//	StoreLogs → newestEntries ─┬→ hraft sends them → followers' fsync → committed ─┐
//	                           └→ WriteAsync → this member's fsync ────────────────┴→ applied
//
// hraft considers such an entry committed when a majority has it, this member
// included. It is committed only when this member has fsynced it as well. Until
// then nobody may see it: ApplyBatch waits for the fsync (AwaitSynced), and messages
// to followers contain no higher commit index (FirstUnsynced). So the rule of
// raft holds: a majority has fsynced every entry that any member has applied.
//
// Only a leader's commands are written this way. Configurations and hraft's
// first entry of a term are written first, because hraft itself acts when they
// are committed. A member that has lost leadership fsyncs everything before it
// responds to the next leader (Sync), which counts the entries that it has.
//
// newestEntries also keeps the last written entries, because they are read
// soon: a leader sends them, and a follower applies them.
type newestEntries struct {
	unsynced atomic.Uint64 // index of the oldest unsynced entry; 0 if there is none
	wake     chan struct{} // holds one: WriteAsync has entries to write

	mu       sync.Mutex
	entries  []*hraft.Log  // the newest of the log with their checksums, oldest first, without gaps
	progress chan struct{} // if set, closed after the next write, also if it fails
}

// Synced entries are kept up to these limits.
const (
	keepEntries = 64
	keepBytes   = 4 << 20
)

// add appends entries that are written, or that WriteAsync must write.
func (e *newestEntries) add(entries []*hraft.Log, synced bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if n := len(e.entries); n > 0 && entries[0].Index != e.entries[n-1].Index+1 {
		e.entries = nil // a checkpoint was installed in between
	}
	e.entries = append(e.entries, entries...)
	if !synced && e.unsynced.Load() == 0 {
		e.unsynced.Store(entries[0].Index)
		select {
		case e.wake <- struct{}{}:
		default:
		}
	}
	e.trimLocked()
}

// trimLocked drops the oldest synced entries.
func (e *newestEntries) trimLocked() {
	first, bytes, from := e.unsynced.Load(), 0, len(e.entries)
	for from > 0 {
		last := e.entries[from-1]
		bytes += len(last.Data)
		if synced := first == 0 || last.Index < first; synced && (len(e.entries)-from >= keepEntries || bytes > keepBytes) {
			break
		}
		from--
	}
	e.entries = slices.Delete(e.entries, 0, from)
}

func (e *newestEntries) unsyncedEntries() []*hraft.Log {
	e.mu.Lock()
	defer e.mu.Unlock()
	first := e.unsynced.Load()
	if first == 0 {
		return nil
	}
	return slices.Clone(e.entries[first-e.entries[0].Index:])
}

func (e *newestEntries) markSynced(index uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	next := index + 1
	if newest := e.entries[len(e.entries)-1].Index; next > newest {
		next = 0
	}
	e.unsynced.Store(next)
	e.trimLocked()
	e.wakeLocked()
}

// remove removes entries that are deleted from the log. They are synced.
func (e *newestEntries) remove(first, last uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.entries = slices.DeleteFunc(e.entries, func(l *hraft.Log) bool { return first <= l.Index && l.Index <= last })
}

// wakeAll wakes everybody who waits for a write, after it has failed.
func (e *newestEntries) wakeAll() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.wakeLocked()
}

func (e *newestEntries) wakeLocked() {
	if e.progress != nil {
		close(e.progress)
		e.progress = nil
	}
}

// synced returns a channel that is closed after the next write, also if it
// fails.
func (e *newestEntries) synced() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.progress == nil {
		e.progress = make(chan struct{})
	}
	return e.progress
}

func (e *newestEntries) get(index uint64, to *hraft.Log) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.entries) == 0 || index < e.entries[0].Index || index-e.entries[0].Index >= uint64(len(e.entries)) {
		return false
	}
	*to = *e.entries[index-e.entries[0].Index]
	to.Extensions = nil
	return true
}

// last returns the position of the newest entry, or zeros.
func (e *newestEntries) last() Position {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.entries) == 0 {
		return Position{}
	}
	last := e.entries[len(e.entries)-1]
	return Position{Index: last.Index, Term: last.Term}
}

// FirstUnsynced returns the index of the oldest entry that this member has not
// fsynced, or the largest number if there is none.
func (r *Log) FirstUnsynced() uint64 {
	if first := r.newest.unsynced.Load(); first != 0 {
		return first
	}
	return math.MaxUint64
}

// syncTo returns when the entries up to index are fsynced, or with the error of
// the write that failed.
func (r *Log) syncTo(index uint64) error {
	for r.FirstUnsynced() <= index {
		progress := r.newest.synced()
		if err := r.writeError.Load(); err != nil {
			return *err
		}
		if r.FirstUnsynced() <= index {
			<-progress
		}
	}
	return nil
}

// AwaitSynced returns when the entry first is fsynced, with the newest index up to last
// that is by then.
func (r *Log) AwaitSynced(first, last uint64) (uint64, error) {
	err := r.syncTo(first)
	return min(last, r.FirstUnsynced()-1), err
}

// Sync returns when all entries are fsynced.
func (r *Log) Sync() error { return r.syncTo(math.MaxUint64 - 1) }

// WriteAsync writes the unsynced entries until stop is closed and nothing is
// left.
func (r *Log) WriteAsync(stop <-chan struct{}) {
	for {
		runtime.Gosched() // those who send the entries go first: a write occupies this thread
		for entries := r.newest.unsyncedEntries(); len(entries) > 0; entries = r.newest.unsyncedEntries() {
			if r.write(entries) != nil { // which has stopped the member
				r.newest.wakeAll()
				return
			}
			r.newest.markSynced(entries[len(entries)-1].Index)
		}
		select {
		case <-r.newest.wake:
		case <-stop:
			return
		}
	}
}

func onlyCommands(logs []*hraft.Log) bool {
	return !slices.ContainsFunc(logs, func(l *hraft.Log) bool { return l.Type != hraft.LogCommand })
}
