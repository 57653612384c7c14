// SPDX-License-Identifier: Apache-2.0

package raft

import (
	"bytes"
	"errors"
	"runtime"
	"runtime/debug"
	"sync"
	"sync/atomic"

	hraft "github.com/hashicorp/raft"

	"github.com/cleatd/cleat/raft/internal/transport"
	"github.com/cleatd/cleat/raft/logstore"
)

// faultyLog fails before or after it writes.
type faultyLog struct {
	logstore.Store
	before, after func() error
}

func (s *faultyLog) StoreLog(l *hraft.Log) error { return s.StoreLogs([]*hraft.Log{l}) }

func (s *faultyLog) StoreLogs(logs []*hraft.Log) error {
	return around(s.before, s.after, func() error { return s.Store.StoreLogs(logs) })
}

func (s *faultyLog) DeleteRange(first, last uint64) error {
	return around(s.before, s.after, func() error { return s.Store.DeleteRange(first, last) })
}

func (s *faultyLog) IsMonotonic() bool {
	m, ok := s.Store.(hraft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

func around(before, after func() error, do func() error) error {
	if err := before(); err != nil {
		return err
	}
	if err := do(); err != nil {
		return err
	}
	return after()
}

func noError() error { return nil }

// unreadableLog fails the reads of one entry.
type unreadableLog struct {
	logstore.Store
	index uint64
	cause error
}

func (s unreadableLog) GetLog(index uint64, l *hraft.Log) error {
	if index == s.index {
		return s.cause
	}
	return s.Store.GetLog(index, l)
}

// crasher crashes a member before a given write. From then on nothing reaches
// the disk, and every write fails.
type crasher struct {
	onCrash func() // may be called more than once

	mu     sync.Mutex
	writes int // until the crash
}

var errCrash = errors.New("power failure")

func (p *crasher) write() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.writes <= 0 {
		if p.onCrash != nil {
			p.onCrash()
		}
		return errCrash
	}
	p.writes--
	return nil
}

func (p *crasher) crash() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.writes = 0
}

func (p *crasher) faults(c *Config) {
	c.faults.log = func(s logstore.Store) logstore.Store {
		return &faultyLog{Store: s, before: p.write, after: p.write}
	}
	c.Disk = crashingDisk{new(logstore.OS), p}
}

// crashingDisk crashes before or after a change of a small file.
type crashingDisk struct {
	logstore.Disk
	crasher *crasher
}

func (d crashingDisk) WriteFile(path string, data []byte) error {
	return around(d.crasher.write, d.crasher.write, func() error { return d.Disk.WriteFile(path, data) })
}

func (d crashingDisk) Rename(from, to string) error {
	return around(d.crasher.write, d.crasher.write, func() error { return d.Disk.Rename(from, to) })
}

func (d crashingDisk) Remove(path string) error {
	return around(d.crasher.write, d.crasher.write, func() error { return d.Disk.Remove(path) })
}

func (d crashingDisk) OpenStable(path string) (logstore.StableStore, error) {
	s, err := d.Disk.OpenStable(path)
	if err != nil {
		return nil, err
	}
	return &crashingVotes{s, d.crasher}, nil
}

// unwritable is a disk whose WriteFile is replaced.
type unwritable struct {
	logstore.Disk
	write func(path string, data []byte) error
}

func (d unwritable) WriteFile(path string, data []byte) error { return d.write(path, data) }

// crashingVotes is a stable store that crashes. hraft's main loop panics when
// it cannot save its term, so the goroutine ends there, as it would with the
// process.
type crashingVotes struct {
	logstore.StableStore
	crasher *crasher
}

func (s *crashingVotes) Set(key, value []byte) error {
	return s.exit(around(s.crasher.write, s.crasher.write, func() error { return s.StableStore.Set(key, value) }))
}

func (s *crashingVotes) SetUint64(key []byte, value uint64) error {
	return s.exit(around(s.crasher.write, s.crasher.write, func() error { return s.StableStore.SetUint64(key, value) }))
}

func (s *crashingVotes) exit(err error) error {
	if err != nil && bytes.Contains(debug.Stack(), []byte("hashicorp/raft.(*Raft).run(")) {
		runtime.Goexit()
	}
	return err
}

func (p *crasher) remaining() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.writes
}

var errDisk = errors.New("input/output error")

// logFailsWhile makes the log fail while sick is set.
func logFailsWhile(sick *atomic.Bool) func(*Config) {
	fails := func() error {
		if sick.Load() {
			return errDisk
		}
		return nil
	}
	return func(c *Config) {
		c.faults.log = func(s logstore.Store) logstore.Store { return &faultyLog{Store: s, before: noError, after: fails} }
	}
}

// withTransport changes the dependencies of a member's transport.
func withTransport(change func(*transport.Config)) func(*Config) {
	return func(c *Config) { c.faults.transport = change }
}

// entriesWaitFor blocks a member's incoming entries, but not heartbeats, while gate is
// locked. The transport calls Failed before it passes entries to hraft.
func entriesWaitFor(gate *sync.RWMutex) func(*Config) {
	return withTransport(func(c *transport.Config) {
		failed := c.Failed
		c.Failed = func() error {
			gate.RLock()
			defer gate.RUnlock()
			return failed()
		}
	})
}
