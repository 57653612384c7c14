// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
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
	// memtableFillTime is how long FlushSoon waits until writes have filled a
	// memtable, if they have just filled another.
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
	it, err := s.db.NewReadIter(&pebble.IterOptions{OnlyReadGuaranteedDurable: true})
	if err != nil {
		return 0, s.db.ReadFailed(err)
	}
	index, err := s.indexAt(it)
	_ = it.Close() // indexAt has returned its error
	return index, err
}

// indexAt returns the log index up to which an iterator sees everything.
func (s *Store) indexAt(it *pebble.Iterator) (uint64, error) {
	index, err := s.numberAt(it, metaApplied, 0)
	return uint64(index), err
}

// numberAt is metaNumberOr for what an iterator sees.
func (s *Store) numberAt(it *pebble.Iterator, name string, missing int64) (int64, error) {
	if key := metaKey(name); !it.SeekGE(key) || !bytes.Equal(it.Key(), key) {
		return missing, s.iteratorError(it)
	}
	value, err := it.ValueAndErr()
	if err != nil {
		return 0, s.db.ReadFailed(err)
	}
	n, err := decodeNumber(value)
	if err != nil {
		return 0, s.db.ReadFailed(err)
	}
	return int64(n), nil
}

// setDurable notes that a completed flush covers an index.
func (s *Store) setDurable(index uint64) {
	for old := s.durable.Load(); old < index; old = s.durable.Load() {
		if s.durable.CompareAndSwap(old, index) {
			return
		}
	}
}
