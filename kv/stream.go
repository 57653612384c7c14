// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"errors"
	"iter"
	"math"
	"time"
)

const (
	firstChunk  = 10         // number of keys in the first chunk
	chunkTarget = 1536 << 10 // desired bytes of a chunk

	// maxChunk is the size at which a chunk ends in any case: the number of
	// keys says little if large values follow small ones. The first chunk may
	// consist of the largest values.
	maxChunk = firstChunk * chunkTarget
)

// Stream is [Store.Range] in chunks: it calls fn with one after the other, in
// key order and all at one revision. Only the last chunk has Count and More.
// Memory is limited to one chunk. The number of keys in a chunk follows etcd's
// rule, up to maxChunk bytes.
//
// Stream ignores sort order and revision bounds; for a sorted result there is
// [Result.Chunks]. It fails with ErrCompacted if a compaction overtakes it, or with
// fn's error.
func (s *Store) Stream(r Range, o ReadOptions, fn func(Result) error) error {
	if o.CountOnly {
		res, err := s.Range(r, o)
		if err != nil {
			return err
		}
		return fn(res)
	}
	rev := s.Revision()
	main, err := o.readRevision(rev, s.Compacted())
	if err != nil {
		return err
	}
	left := o.Limit
	if left <= 0 {
		left = math.MaxInt64
	}
	count := int64(0)
	for size := min(firstChunk, left); ; {
		c := newCollector(s.db, ReadOptions{Limit: size, KeysOnly: o.KeysOnly, Reserve: o.Reserve})
		c.chunkBytes = maxChunk
		start := time.Now()
		err := s.read(r, main, c)
		if errors.Is(err, errChunkFull) {
			err = nil
		}
		if errors.Is(err, ErrCompacted) && o.Revision <= 0 && count == 0 {
			rev = s.Revision() // newer revisions were committed and compacted meanwhile
			main = rev
			continue
		}
		s.metrics.observeRead(start, err)
		if err != nil {
			return err
		}
		res := Result{Records: c.records, Frames: c.frames.blocks, Revision: rev}
		count, left = count+int64(len(c.records)), left-int64(len(c.records))
		more := c.count > int64(len(c.records))
		if !more || left == 0 {
			res.More, res.Count = more, count
			if more {
				rest, err := s.Range(rangeAfter(r, c.records), ReadOptions{Revision: main, CountOnly: true, Reserve: o.Reserve})
				if err != nil {
					return err
				}
				res.Count += rest.Count
			}
			return fn(res)
		}
		r = rangeAfter(r, c.records)
		size = min(nextChunk(size, c.records), left)
		if err := fn(res); err != nil {
			return err
		}
	}
}

// Chunks cuts a result with Records into chunks like those of [Store.Stream],
// and reports which one is the last.
func (r Result) Chunks() iter.Seq2[Result, bool] {
	return func(yield func(chunk Result, last bool) bool) {
		for size := firstChunk; len(r.Records) > size; {
			chunk := r.Records[:size]
			if !yield(Result{Records: chunk, Revision: r.Revision}, false) {
				return
			}
			r.Records, size = r.Records[size:], int(nextChunk(int64(size), chunk))
		}
		yield(r, true)
	}
}

func rangeAfter(r Range, records []Record) Range {
	last := records[len(records)-1].Key()
	return Range{Key: append(bytes.Clone(last), 0), End: r.End}
}

// nextChunk doubles or halves the number of keys if the last chunk was less
// than half or more than twice the target.
func nextChunk(size int64, records []Record) int64 {
	total := 0
	for _, r := range records {
		total += len(r)
	}
	switch {
	case total < chunkTarget/2:
		return size * 2
	case total > chunkTarget*2:
		return max(size/2, 1)
	}
	return size
}
