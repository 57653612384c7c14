// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// model is a simple model of the store: the list of all changes.
type model struct {
	changes   []modelChange
	revision  int64
	compacted int64
	previous  int64 // the compact revision before
}

type modelChange struct {
	revision
	deleted bool
	key     []byte
	record  Record
}

func newModel() *model { return &model{revision: 1, compacted: -1, previous: -1} }

// at returns the newest record of each key at a revision, in key order.
func (m *model) at(r Range, rev int64) []Record {
	newest := make(map[string]Record)
	for _, c := range m.changes {
		if c.main <= rev && r.interval().Contains(c.key) {
			newest[string(c.key)] = c.record
		}
	}
	var out []Record
	for _, record := range newest {
		if record != nil {
			out = append(out, record)
		}
	}
	slices.SortFunc(out, func(a, b Record) int { return bytes.Compare(a.Key(), b.Key()) })
	return out
}

func (m *model) put(key, value string, lease int64) {
	create, version := m.revision+1, int64(1)
	if old := m.at(Range{Key: []byte(key)}, m.revision+1); len(old) > 0 {
		create, version = old[0].CreateRevision(), old[0].Version()+1
	}
	record := NewRecord([]byte(key), []byte(value), create, m.revision+1, version, lease)
	m.add(modelChange{key: []byte(key), record: record})
}

// add adds a change to the next revision, in the place of one of the same key.
func (m *model) add(c modelChange) {
	c.main = m.revision + 1
	for i, earlier := range m.changes {
		if earlier.main != c.main {
			continue
		}
		if bytes.Equal(earlier.key, c.key) {
			m.changes[i] = c
			return
		}
		c.sub++
	}
	m.changes = append(m.changes, c)
}

// hash computes etcd's checksum. At the compact revision it is the one from
// before the compaction.
func (m *model) hash(rev int64) uint32 {
	if rev == m.compacted {
		before := *m
		before.compacted = m.previous
		return before.hashStored(rev, true)
	}
	return m.hashStored(rev, false)
}

// hashStored hashes the changes that etcd's store would contain: sorted by
// revision, without compacted ones. If no key exists at rev, it also hashes old
// versions, except during a compaction.
func (m *model) hashStored(rev int64, compacting bool) uint32 {
	keep := make(map[revision]bool)
	newest := make(map[string]modelChange)
	for _, c := range m.changes {
		if c.main <= rev {
			newest[string(c.key)] = c
		}
	}
	for _, c := range newest {
		if !c.deleted {
			keep[c.revision] = true
		}
	}
	crc := crc32.New(castagnoli)
	crc.Write([]byte("key"))
	for _, c := range m.changes {
		if c.main > rev || c.main <= m.compacted && (len(keep) > 0 || compacting) && !keep[c.revision] ||
			c.main <= m.compacted && m.removedBy(c) || c.main == m.compacted && c.deleted {
			continue
		}
		k := binary.BigEndian.AppendUint64(nil, uint64(c.main))
		k = binary.BigEndian.AppendUint64(append(k, '_'), uint64(c.sub))
		v := []byte(c.record)
		if c.deleted {
			k, v = append(k, 't'), NewRecord(c.key, nil, 0, 0, 0, 0)
		}
		crc.Write(k)
		crc.Write(v)
	}
	return crc.Sum32()
}

// removedBy reports whether the compaction has deleted a change.
func (m *model) removedBy(c modelChange) bool {
	if c.deleted {
		return c.main < m.compacted
	}
	for _, later := range m.changes {
		if later.main > c.main && later.main <= m.compacted && bytes.Equal(later.key, c.key) {
			return true
		}
	}
	return false
}

// read works in etcd's order: read, limit unless the result is sorted or
// filtered, filter, sort, limit again, drop the values.
func (m *model) read(r Range, o ReadOptions, current int64) (Result, error) {
	res := Result{Revision: current}
	rev := o.Revision
	switch {
	case rev > current:
		return res, ErrFuture
	case rev <= 0:
		rev = current
	case rev < m.compacted:
		return res, ErrCompacted
	}
	all := m.at(r, rev)
	res.Count = int64(len(all))
	if o.CountOnly {
		return res, nil
	}
	ordered := o.SortOrder == pb.RangeRequest_NONE || o.SortTarget == pb.RangeRequest_KEY && o.SortOrder == pb.RangeRequest_ASCEND
	if ordered && !o.bounded() && o.Limit > 0 && int64(len(all)) > o.Limit+1 {
		all = all[:o.Limit+1]
	}
	for _, record := range all {
		if o.inBounds(record) {
			res.Records = append(res.Records, record)
		}
	}
	if o.sorted() {
		slices.SortStableFunc(res.Records, recordOrder(o))
	}
	if o.Limit > 0 && int64(len(res.Records)) > o.Limit {
		res.Records, res.More = res.Records[:o.Limit], true
	}
	if o.KeysOnly {
		for i, record := range res.Records {
			res.Records[i] = NewRecord(record.Key(), nil, record.CreateRevision(), record.ModRevision(), record.Version(), record.Lease())
		}
	}
	return res, nil
}
