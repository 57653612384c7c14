// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"fmt"
	"time"

	"github.com/cockroachdb/pebble/v2"
)

// DurableIndex returns the newest log index that a completed flush covers.
func (s *Store) DurableIndex() uint64 { return s.durable.Load() }

// Flush makes everything durable that was committed before the call.
func (s *Store) Flush() error {
	if err := s.db.Err(); err != nil {
		return err
	}
	covered := s.applied.Load()
	flushed, err := s.db.AsyncFlush()
	if err != nil {
		return s.db.Fail(fmt.Errorf("flush: %w", err))
	}
	select {
	case <-flushed:
	case <-s.db.Failed(): // Pebble retries a failing flush forever
	}
	if err := s.db.Err(); err != nil {
		return err
	}
	s.setDurable(covered)
	return nil
}

const (
	// memtableFillTime is how long FlushSoon waits for writes to fill the current memtable, if they
	// filled the previous one within that time.
	memtableFillTime = 2 * time.Second
	flushCheckDelay  = 20 * time.Millisecond
)

// FlushSoon is Flush for a caller that can wait. While writes fill one memtable after
// another, Pebble flushes them anyway. One more flush would need a new memtable, and
// write a small file: large puts were about 15 % slower and took 40 % more memory.
func (s *Store) FlushSoon() error {
	covered := s.applied.Load()
	filledLately := func() bool { return time.Since(s.db.MemtableFilled()) < memtableFillTime }
	for start := time.Now(); filledLately() && time.Since(start) < memtableFillTime; {
		committed := s.db.CommittedBytes()
		select {
		case <-time.After(flushCheckDelay):
		case <-s.db.Failed():
			return s.db.Err()
		}
		index, err := s.flushedIndex()
		if err != nil {
			return err
		}
		if index >= covered {
			s.setDurable(index)
			return nil
		}
		if s.db.CommittedBytes() == committed {
			break
		}
	}
	return s.Flush()
}

// flushedIndex returns the log index up to which everything is flushed.
func (s *Store) flushedIndex() (uint64, error) {
	it, err := s.source().newIter(&pebble.IterOptions{OnlyReadGuaranteedDurable: true})
	if err != nil {
		return 0, err
	}
	index, err := it.appliedIndex()
	_ = it.Close() // appliedIndex has returned its error
	return index, err
}

// setDurable notes that a completed flush covers an index.
func (s *Store) setDurable(index uint64) {
	for old := s.durable.Load(); old < index; old = s.durable.Load() {
		if s.durable.CompareAndSwap(old, index) {
			return
		}
	}
}
