// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"cmp"
	"errors"

	"github.com/cleatd/cleat/kv/internal/codec"
	"github.com/cleatd/cleat/kv/internal/recordcache"
)

// rangeNewest is Range for the newest version of one key. The result shares the memory of a
// cached record, unless that is compressed. A large record that has to be copied goes into the
// result's frames, and reserve is called for it.
func (s *Store) rangeNewest(key []byte, reserve func(bytes int) error) (Result, error) {
	for {
		res := Result{Revision: s.Revision()}
		v, known, generation := s.recordCache.Find(key, false)
		var cache bool
		var err error
		switch {
		case !known || v.Main > res.Revision: // a newer version is about to be committed
			v, cache, err = s.readNewestVersion(key, &res, reserve)
			s.db.Blocks.NoteRead(len(v.Record))
		case v.Record.IsCompressed():
			v.Record, err = s.copyRecord(v.Record, &res, reserve)
			cache = res.Frames != nil // for other readers to share
		}
		if errors.Is(err, ErrCompacted) {
			continue // newer revisions were committed and compacted meanwhile
		}
		if err != nil {
			return Result{Revision: res.Revision}, err
		}
		if cache {
			s.recordCache.AddRead(generation, key, v)
		}
		if !v.Deleted() {
			res.Records, res.Count = []Record{Record(v.Record)}, 1
		}
		return res, nil
	}
}

// readNewestVersion reads a key from Pebble at the result's revision, with copyRecord.
// last reports that there is no newer version. A missing key has no record.
func (s *Store) readNewestVersion(key []byte, res *Result, reserve func(bytes int) error) (v codec.Version, last bool, err error) {
	it, err := s.source().keysIter(Range{Key: key})
	if err != nil {
		return codec.Version{}, false, err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	rev := res.Revision
	// A compaction may have happened before the iterator was created.
	if rev < s.Compacted() {
		return codec.Version{}, false, ErrCompacted
	}
	last = true
	for found := it.SeekPrefixGE(appendPrefix(nil, key)); found; {
		_, main, deleted, err := decodeVersionedKey(it.Key())
		if err != nil {
			return codec.Version{}, false, s.db.ReadFailed(err)
		}
		if main > rev {
			last = false
			found = it.SeekPrefixGE(appendVersionedKey(nil, key, seekVersion(rev)))
			continue
		}
		v.Main = main
		if deleted {
			return v, last, nil
		}
		if v.Record, err = it.record(); err == nil {
			v.Record, err = s.copyRecord(v.Record, res, reserve)
		}
		return v, last, err
	}
	return codec.Version{Main: rev}, last, it.err()
}

// copyRecord returns an expanded copy. It allocates a large one in the result's frames.
func (s *Store) copyRecord(r codec.Stored, res *Result, reserve func(bytes int) error) (codec.Stored, error) {
	if size := r.Size(); size <= recordcache.MaxSmallRead {
		copied, err := r.AppendTo(make([]byte, 0, size))
		if err != nil {
			return nil, s.db.ReadFailed(err)
		}
		return copied, nil
	}
	c := newCollector(s.db, ReadOptions{Reserve: reserve})
	if err := c.add(r); err != nil {
		return nil, err
	}
	res.Frames = c.frames.blocks
	return codec.Stored(c.records[0]), nil
}
