// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"log/slog"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/logstore"
)

// Log is hraft's log store. It adds to package logstore:
//
// A failed write is fatal. hraft would return the error to its callers and step
// down, and could lead again although the entry may be on the disk.
//
// Every entry has a checksum in its Extensions, which hraft does not use,
// because neither store verifies an entry's bytes. Other members do not see it.
//
//	version 1 | crc32c of index, term, type and data, little endian
//
// A leader writes its entries while they are sent to the followers
// (log_unsynced.go).
type Log struct {
	store hraft.LogStore
	path  string
	fail  func(error)

	snapshots *SnapshotStore // nil: no entry counts as covered by a snapshot
	logger    *slog.Logger

	KeepFrom atomic.Uint64 // the first entry that a snapshot must not truncate; zero: none

	FailedReads atomic.Uint64 // see GetInBackground

	writeError   atomic.Pointer[error] // of the first failed write; later writes fail with it
	latency      writeLatency
	space        logSpace
	newest       newestEntries
	first        firstIndex
	async        func() bool                   // whether commands may be written later; nil: never
	writeStart   atomic.Int64                  // of the current write, in Unix nanoseconds; 0: none
	nextWrite    atomic.Pointer[chan struct{}] // made by AwaitWrite; closed when the next write begins
	onWrite      func(time.Duration, int64)    // Hooks.Wrote
	onFirstWrite func() error                  // called after the first write to an empty log
	started      bool                          // onFirstWrite was called; only one goroutine writes at a time

	mu              sync.Mutex // protects what follows
	sizes           entrySizes
	totalAtSnapshot int64 // sizes.total when the last snapshot began
}

// Position is an entry's place in the log.
type Position struct{ Index, Term uint64 }

// Contradicts reports whether no log can have both entries. Term 0 names no entry.
func (p Position) Contradicts(q Position) bool {
	if p.Term == 0 || q.Term == 0 {
		return false
	}
	return p.Index <= q.Index && p.Term > q.Term || p.Index >= q.Index && p.Term < q.Term
}

func openLog(c *Config) (logstore.Store, error) {
	s, err := logstore.Open(logstore.Options{
		Kind: c.LogStore, Path: logPath(c), SegmentSize: c.SegmentBytes, Disk: c.Disk, Logger: c.LibraryLogger,
	})
	if err != nil {
		return nil, err
	}
	if c.WrapLog != nil {
		s = c.WrapLog(s)
	}
	return s, nil
}

// Path returns the log's file or directory.
func (r *Log) Path() string { return r.path }

const (
	checksumVersion = 1
	checksumLen     = 1 + 4
	// EntryOverhead is roughly what both stores add to an entry's data.
	EntryOverhead = 48
)

var crcTable = crc32.MakeTable(crc32.Castagnoli)

func entryChecksum(l *hraft.Log) []byte {
	return binary.LittleEndian.AppendUint32([]byte{checksumVersion}, checksum(l))
}

func checksum(l *hraft.Log) uint32 {
	var head [17]byte
	binary.LittleEndian.PutUint64(head[0:], l.Index)
	binary.LittleEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	return crc32.Update(crc32.Checksum(head[:], crcTable), crcTable, l.Data)
}

func (r *Log) StoreLog(l *hraft.Log) error { return r.StoreLogs([]*hraft.Log{l}) }

// StoreLogs writes and fsyncs entries. A leader's commands are written later.
func (r *Log) StoreLogs(logs []*hraft.Log) error {
	if err := r.writeError.Load(); err != nil {
		return *err
	}
	checked := make([]hraft.Log, len(logs)) // copies: hraft keeps using its own
	pointers := make([]*hraft.Log, len(logs))
	for i, l := range logs {
		checked[i] = *l
		checked[i].Extensions = entryChecksum(l)
		pointers[i] = &checked[i]
	}
	if onlyCommands(logs) && r.async != nil && r.async() {
		r.newest.add(pointers, false)
		return nil
	}
	err := r.Sync()
	if err == nil {
		err = r.write(pointers)
	}
	if err == nil {
		r.newest.add(pointers, true)
	}
	return err
}

// write writes entries with their checksums. While entries are unsynced, only
// WriteAsync may call it.
func (r *Log) write(logs []*hraft.Log) error {
	var bytes int64
	for _, l := range logs {
		bytes += int64(len(l.Data)) + EntryOverhead
	}
	start := time.Now()
	r.writeStart.Store(start.UnixNano())
	r.announceWrite()
	err := r.store.StoreLogs(logs)
	r.writeStart.Store(0)
	if err != nil {
		return r.FailWrite(fmt.Errorf("write entries %d to %d to the raft log %s: %w",
			logs[0].Index, logs[len(logs)-1].Index, r.path, err))
	}
	if !r.started {
		if err := r.onFirstWrite(); err != nil { // it has stopped the member
			return err
		}
		r.started = true
	}
	r.first.afterWrite(r.store)
	r.space.refusing.Store(false) // it may have become the leader
	took := time.Since(start)
	r.latency.observe(took)
	r.mu.Lock()
	for _, l := range logs {
		r.sizes.add(l.Index, int64(len(l.Data))+EntryOverhead)
	}
	r.mu.Unlock()
	r.onWrite(took, bytes)
	return nil
}

// DeleteRange deletes entries before a snapshot, or at the end of the log when
// another leader's entries replace them.
func (r *Log) DeleteRange(first, last uint64) error {
	if err := r.writeError.Load(); err != nil {
		return *err
	}
	if last+1 >= r.FirstUnsynced() { // else the log on disk could end before the deleted range
		if err := r.Sync(); err != nil {
			return err
		}
	}
	if err := r.store.DeleteRange(first, last); err != nil {
		return r.FailWrite(fmt.Errorf("delete entries %d to %d from the raft log %s: %w", first, last, r.path, err))
	}
	r.first.reload(r.store)
	r.newest.remove(first, last)
	r.mu.Lock()
	r.sizes.remove(first, last)
	r.mu.Unlock()
	return nil
}

// FailWrite stops the member and refuses all later writes.
func (r *Log) FailWrite(err error) error {
	r.writeError.CompareAndSwap(nil, &err)
	r.fail(err)
	return err
}

// GetLog reads and verifies an entry. A corrupt one after the snapshot is fatal,
// because it may have been committed.
func (r *Log) GetLog(index uint64, l *hraft.Log) error { return r.read(index, l, r.fail) }

// GetInBackground is GetLog for a reader that can give up. An unreadable entry does not stop the
// member, which may never need it again, and counts in FailedReads.
func (r *Log) GetInBackground(index uint64, l *hraft.Log) error {
	return r.read(index, l, func(error) { r.FailedReads.Add(1) })
}

func (r *Log) read(index uint64, l *hraft.Log, fail func(error)) error {
	if index >= r.FirstUnsynced() && !r.async() { // a former leader may tell the new one that it has this entry
		if err := r.Sync(); err != nil {
			return err
		}
	}
	if r.newest.get(index, l) {
		return nil
	}
	err := logstore.CatchPanic(func() error { return r.store.GetLog(index, l) })
	if err == nil {
		want := l.Extensions
		l.Extensions = nil
		return r.handleUnreadable(index, r.verify(index, l, want), fail)
	}
	first, closed := r.store.FirstIndex()
	missing := errors.Is(err, hraft.ErrLogNotFound)
	if closed == nil && missing && index < first {
		return hraft.ErrLogNotFound // not wrapped: it makes hraft send a checkpoint
	}
	err = fmt.Errorf("read entry %d of the raft log %s: %w", index, logstore.FileOf(r.path, index), err)
	if closed != nil || missing && !r.isSnapshotted(index) {
		return err
	}
	return r.handleUnreadable(index, err, fail)
}

// handleUnreadable passes an entry's error to fail, if there is one. An entry
// that the snapshot covers is reported as missing instead, and a checkpoint replaces it.
func (r *Log) handleUnreadable(index uint64, err error, fail func(error)) error {
	switch {
	case err == nil:
		return nil
	case r.isSnapshotted(index):
		r.logger.Error("raft: an old entry is unreadable; nothing is lost, but check the disk", "err", err)
		return hraft.ErrLogNotFound
	}
	err = AsCorrupt(r.locate(index, err))
	fail(err)
	return err
}

func (r *Log) isSnapshotted(index uint64) bool {
	return r.snapshots != nil && index <= r.snapshots.Newest().Index
}

func (r *Log) verify(index uint64, l *hraft.Log, sum []byte) error {
	switch {
	case len(sum) > 0 && sum[0] > checksumVersion:
		file := logstore.FileOf(r.path, index)
		return FormatError(fmt.Sprintf("raft log %s: entry %d", file, index), sum[0], checksumVersion)
	case len(sum) != checksumLen, l.Index != index, binary.LittleEndian.Uint32(sum[1:]) != checksum(l):
		return fmt.Errorf("raft log %s is corrupt: entry %d does not match its checksum",
			logstore.FileOf(r.path, index), index)
	}
	return nil
}

func (r *Log) FirstIndex() (uint64, error) { return r.store.FirstIndex() }

// CachedFirstIndex is FirstIndex for callers that must not wait for the disk.
func (r *Log) CachedFirstIndex() uint64 { return r.first.index.Load() }

func (r *Log) LastIndex() (uint64, error) {
	if last := r.newest.last().Index; last != 0 {
		return last, nil
	}
	return r.store.LastIndex()
}

// IsMonotonic makes hraft clear the log when a checkpoint is installed, because
// raft-wal allows no gaps.
func (r *Log) IsMonotonic() bool { return true }

// TrailingEntries returns how many of the newest entries fit into maxBytes. It
// is at least 1: an empty log always means a lost one. If all fit, it includes
// those that are written before hraft truncates the log.
func (r *Log) TrailingEntries(maxBytes int64) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sizes.fit(maxBytes) {
		return math.MaxUint64
	}
	return max(1, r.sizes.countNewest(maxBytes))
}

// trailingSamples limits the entries that countTrailing reads.
const trailingSamples = 1024

// countTrailing counts the bytes of the entries that were kept before the
// snapshot when the member was started: the next snapshot would delete them
// otherwise. Of a long log it reads samples.
func (r *Log) countTrailing(first, last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	step := (last-first)/trailingSamples + 1
	for ; first <= last; first += step {
		end := min(first+step-1, last)
		var l hraft.Log
		sample := func() error { return r.store.GetLog(first+rand.Uint64N(end-first+1), &l) }
		if logstore.CatchPanic(sample) == nil { // a corrupt sample does not matter
			r.sizes.addRange(first, end, int64(end-first+1)*(int64(len(l.Data))+EntryOverhead))
		}
	}
	r.totalAtSnapshot = r.sizes.total
}

// BytesSinceSnapshot returns how much was written since the last snapshot
// began.
func (r *Log) BytesSinceSnapshot() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.sizes.total - r.totalAtSnapshot
}

// MarkSnapshot records that a snapshot begins.
func (r *Log) MarkSnapshot() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.totalAtSnapshot = r.sizes.total
}
