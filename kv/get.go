// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"errors"

	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// rangeNewest is Range for the newest version of one key. A large record goes into the
// result's frames, and reserve is called for it.
func (s *Store) rangeNewest(key []byte, reserve func(bytes int) error) (Result, error) {
	for {
		res := Result{Revision: s.Revision()}
		record, generation := s.recordCache.Find(key, false)
		var newest bool
		var err error
		switch {
		case record == nil, record.Head().ModRevision() > res.Revision: // the commit of that revision is in flight
			record, newest, err = s.readNewestVersion(key, &res, reserve)
		case record.IsCompressed():
			record, err = s.copyRecord(record, &res, reserve)
		}
		if errors.Is(err, ErrCompacted) {
			continue // newer revisions were committed and compacted meanwhile
		}
		if err != nil {
			return Result{Revision: res.Revision}, err
		}
		if newest {
			s.recordCache.AddRead(generation, key, record)
		}
		if record != nil {
			res.Records, res.Count = []Record{Record(record)}, 1
		}
		return res, nil
	}
}

// readNewestVersion reads a key from Pebble at the result's revision, with copyRecord.
// last reports that there is no newer version. A missing key has no record.
func (s *Store) readNewestVersion(
	key []byte, res *Result, reserve func(bytes int) error,
) (record codec.Stored, last bool, err error) {
	it, err := s.source().keysIter(Range{Key: key})
	if err != nil {
		return nil, false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	rev := res.Revision
	// A compaction may have happened before the iterator was created.
	if rev < s.Compacted() {
		return nil, false, ErrCompacted
	}
	main, exists, err := it.seekKey(appendPrefix(nil, key))
	last = main <= rev
	if !last {
		_, exists, err = it.seekKey(appendVersionedKey(nil, key, seekVersion(rev)))
	}
	if err != nil || !exists {
		return nil, last, err
	}
	record, err = it.record()
	if err == nil {
		record, err = s.copyRecord(record, res, reserve)
	}
	return record, last, err
}

// Previous returns the record that the change of a key at a revision has replaced, nil if
// there was none. It fails with ErrCompacted if the revision before is compacted.
func (s *Store) Previous(key []byte, rev int64) (Record, error) {
	c := newCollector(s.db, ReadOptions{})
	if err := s.read(Range{Key: key}, rev-1, c); err != nil || len(c.records) == 0 {
		return nil, err
	}
	return c.records[0], nil
}

// copyRecord returns an expanded copy. It allocates a large one in the result's frames.
func (s *Store) copyRecord(r codec.Stored, res *Result, reserve func(bytes int) error) (codec.Stored, error) {
	if size := r.Size(); size <= cache.MaxRecord {
		copied, err := r.AppendTo(make([]byte, 0, size))
		if err != nil {
			return nil, s.db.ReadFailed(err)
		}
		return copied, nil
	}
	c := newCollector(s.db, ReadOptions{Reserve: reserve})
	if err := c.add(Visited{record: r}); err != nil {
		return nil, err
	}
	res.Frames = c.frames.blocks
	return codec.Stored(c.records[0]), nil
}
