// SPDX-License-Identifier: Apache-2.0

package kv

import (
	"bytes"
	"cmp"
	"errors"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/internal/keyrange"
	"github.com/cleatd/cleat/kv/internal/cache"
	"github.com/cleatd/cleat/kv/internal/codec"
)

// Range selects keys like etcd's requests. An empty End selects only Key. An
// End of one zero byte selects all keys from Key on. Any other End is
// exclusive, and selects nothing if it is not above Key.
type Range struct {
	Key, End []byte
}

// interval returns the range in the form that compares keys. It allocates for a single key.
func (r Range) interval() keyrange.Interval { return keyrange.Of(r.Key, r.End) }

// ReadOptions select what Range reads; the zero value reads everything at the
// current revision.
type ReadOptions struct {
	Revision, Limit                      int64 // zero or less: the current revision, no limit
	KeysOnly, CountOnly                  bool
	SortOrder                            pb.RangeRequest_SortOrder
	SortTarget                           pb.RangeRequest_SortTarget
	MinMod, MaxMod, MinCreate, MaxCreate int64 // zero: no bound

	// FramesOnly leaves Records empty if Frames contain the same.
	FramesOnly bool

	// Reserve is called before the read allocates a block of memory, with the
	// block's size, and with zero after every few hundred keys. Its error aborts
	// the read. A read that has to start again reserves its memory again. Nil
	// means no limit.
	Reserve func(bytes int) error
}

// Result is the result of a read.
type Result struct {
	Records  []Record
	Count    int64 // the number of keys in the range, regardless of the limit and the revision bounds
	More     bool  // the limit cut the result
	Revision int64 // the store's current revision, not the requested one

	// Frames contain the same records in wire form and share their memory: they
	// are the field kvs of an etcdserverpb.RangeResponse. They are nil if the
	// records were sorted or cut after reading. [ReleaseFrame] takes them back.
	Frames [][]byte
}

func (o ReadOptions) readRevision(current, compacted int64) (int64, error) {
	switch {
	case o.Revision > current:
		return 0, ErrFuture
	case o.Revision <= 0:
		return current, nil
	case o.Revision < compacted:
		return 0, ErrCompacted
	}
	return o.Revision, nil
}

// sorted reports whether the records are sorted after reading. A target without
// an order sorts ascending.
func (o ReadOptions) sorted() bool {
	return o.SortTarget != pb.RangeRequest_KEY || o.SortOrder == pb.RangeRequest_DESCEND
}

// newestOnly reports whether reading one key returns its newest record as it
// is.
func (o ReadOptions) newestOnly() bool {
	return o.Revision <= 0 && !o.KeysOnly && !o.CountOnly && !o.bounded()
}

// framesSuffice reports whether the result needs only frames. It does not if
// the records have to be sorted or cut after reading.
func (o ReadOptions) framesSuffice() bool {
	return o.FramesOnly && !o.sorted() && (o.Limit <= 0 || o.readLimit() == o.Limit)
}

// needsValues reports whether the result has values, or depends on them.
func (o ReadOptions) needsValues() bool {
	return !o.CountOnly && (!o.KeysOnly || o.SortTarget == pb.RangeRequest_VALUE)
}

// lastKeys reports whether the result consists of the last Limit keys of the range.
func (o ReadOptions) lastKeys() bool {
	return o.Limit > 0 && !o.CountOnly && !o.bounded() &&
		o.SortTarget == pb.RangeRequest_KEY && o.SortOrder == pb.RangeRequest_DESCEND
}

func (o ReadOptions) bounded() bool {
	return o.MinMod != 0 || o.MaxMod != 0 || o.MinCreate != 0 || o.MaxCreate != 0
}

// readLimit returns how many records to read, zero for all. The limit applies
// while reading unless the result is sorted or filtered by revision. A target
// without an order is an exception: etcd reads one record beyond the limit in
// key order, and sorts those.
func (o ReadOptions) readLimit() int64 {
	switch {
	case o.Limit <= 0 || o.bounded():
		return 0
	case o.SortTarget == pb.RangeRequest_KEY && o.SortOrder != pb.RangeRequest_DESCEND:
		return o.Limit
	case o.SortOrder == pb.RangeRequest_NONE && o.Limit < math.MaxInt64:
		return o.Limit + 1
	}
	return 0
}

func (o ReadOptions) inBounds(r Record) bool {
	mod, create := r.ModRevision(), r.CreateRevision()
	return (o.MinMod == 0 || mod >= o.MinMod) && (o.MaxMod == 0 || mod <= o.MaxMod) &&
		(o.MinCreate == 0 || create >= o.MinCreate) && (o.MaxCreate == 0 || create <= o.MaxCreate)
}

// collector collects the records of a read, which come in key order.
type collector struct {
	db         database
	options    ReadOptions
	limit      int64 // options.readLimit()
	bounded    bool  // options.bounded()
	framesOnly bool  // options.framesSuffice()
	records    []Record
	taken      int64 // number of records so far, in records or only in frames
	frames     frames
	count      int64
	visited    int // keys since the last call of Reserve

	// chunkBytes makes the read one chunk of a stream. A chunk is full at this
	// size, and the read then ends with errChunkFull instead of counting the
	// remaining keys.
	chunkBytes, bytes int

	counter *cache.Counter // nil: every key is counted
	top     *topRecords    // if set, it collects the records instead
}

func newCollector(db database, o ReadOptions) *collector {
	c := &collector{db: db, options: o, limit: o.readLimit(), bounded: o.bounded(), framesOnly: o.framesSuffice()}
	if o.Limit > 0 && c.limit == 0 && o.sorted() {
		c.top = newTopRecords(db, o)
	}
	return c
}

// keysPerCheck is the number of keys after which a read calls Reserve to ask
// whether to continue.
const keysPerCheck = 256

func (c *collector) visit() error {
	c.visited++
	if c.visited < keysPerCheck || c.options.Reserve == nil {
		return nil
	}
	c.visited = 0
	return c.options.Reserve(0)
}

var (
	errChunkFull  = errors.New("kv: chunk full")
	errCountKnown = errors.New("kv: count known")
)

func (c *collector) full() bool {
	return c.options.CountOnly || c.limit > 0 && c.taken >= c.limit || c.chunkBytes > 0 && c.bytes >= c.chunkBytes ||
		c.options.Limit > 0 && c.taken > c.options.Limit // a filtered read takes one more, to know that there are more
}

// add counts a key that exists, and copies its record if the result needs it.
func (c *collector) add(k Visited) error {
	c.count++
	if c.full() {
		return nil
	}
	h, err := k.head()
	if err != nil || c.bounded && !c.options.inBounds(h.record.Head()) {
		return err
	}
	r := h.record
	switch {
	case !c.options.needsValues():
		r = r.WithoutValue()
	case h.large && c.top != nil && c.options.SortTarget != pb.RangeRequest_VALUE:
		return c.top.add(r, true) // most records drop out again
	case h.large:
		r, err = k.it.whole(h)
		if err != nil {
			return err
		}
	}
	if c.top != nil {
		return c.top.add(r, false)
	}
	if size := c.frames.newBlockSize(r); size > 0 && c.options.Reserve != nil {
		if err := c.options.Reserve(size); err != nil {
			return err
		}
	}
	record, err := c.frames.add(r)
	if err != nil {
		return c.db.ReadFailed(err)
	}
	c.bytes += len(record)
	c.taken++
	if !c.framesOnly {
		c.records = append(c.records, record)
	}
	return nil
}

// completeTop reads the large records that a sorted read with a limit has chosen by their heads.
func (c *collector) completeTop(it diskIter) error {
	if c.top == nil {
		return nil
	}
	return c.top.complete(it.largeRecord)
}

func (c *collector) result(rev int64) Result {
	o := c.options
	res := Result{Records: c.records, Count: c.count, Revision: rev}
	if o.CountOnly {
		return res
	}
	res.More = o.readLimit() > 0 && c.count > o.Limit
	switch {
	case c.top != nil:
		res.Records, res.More = c.top.sorted(), c.top.cut || o.lastKeys() && c.count > o.Limit
	case o.sorted() && o.SortTarget == pb.RangeRequest_KEY:
		slices.Reverse(res.Records)
	case o.sorted():
		slices.SortStableFunc(res.Records, recordOrder(o))
	default:
		res.Frames = c.frames.blocks
	}
	if o.Limit > 0 && int64(len(res.Records)) > o.Limit {
		res.Records, res.More, res.Frames = res.Records[:o.Limit], true, nil
	}
	if o.KeysOnly && o.SortTarget == pb.RangeRequest_VALUE {
		for i, r := range res.Records {
			res.Records[i] = Record(codec.Stored(r).CloneWithoutValue())
		}
	}
	return res
}

func recordOrder(o ReadOptions) func(a, b Record) int {
	by := map[pb.RangeRequest_SortTarget]func(a, b Record) int{
		pb.RangeRequest_KEY:     func(a, b Record) int { return bytes.Compare(a.Key(), b.Key()) },
		pb.RangeRequest_VERSION: func(a, b Record) int { return cmp.Compare(a.Version(), b.Version()) },
		pb.RangeRequest_CREATE:  func(a, b Record) int { return cmp.Compare(a.CreateRevision(), b.CreateRevision()) },
		pb.RangeRequest_MOD:     func(a, b Record) int { return cmp.Compare(a.ModRevision(), b.ModRevision()) },
		pb.RangeRequest_VALUE:   func(a, b Record) int { return bytes.Compare(a.Value(), b.Value()) },
	}[o.SortTarget]
	if by == nil {
		return func(Record, Record) int { return 0 } // the API refuses unknown targets
	}
	if o.SortOrder == pb.RangeRequest_DESCEND {
		return func(a, b Record) int { return by(b, a) }
	}
	return by
}

// Range reads keys. It fails with ErrCompacted or ErrFuture if the requested
// revision is not available; Result.Revision is set even then.
func (s *Store) Range(r Range, o ReadOptions) (_ Result, err error) {
	s.metrics.ranges.Inc()
	start := time.Now()
	defer func() { s.metrics.observeRead(start, err) }()
	if len(r.End) == 0 && o.newestOnly() {
		return s.rangeNewest(r.Key, o.Reserve)
	}
	for {
		rev := s.Revision()
		main, err := o.readRevision(rev, s.Compacted())
		if err != nil {
			return Result{Revision: rev}, err
		}
		c := newCollector(s.db, o)
		if len(r.End) > 0 && (c.limit > 0 || o.CountOnly || o.lastKeys()) {
			c.counter = s.rangeCounts.Counter(r.End, main)
		}
		err = s.read(r, main, c)
		if errors.Is(err, ErrCompacted) && o.Revision <= 0 {
			continue // newer revisions were committed and compacted meanwhile
		}
		if err != nil {
			return Result{Revision: rev}, err
		}
		return c.result(rev), nil
	}
}

// read fills c with the keys of r at revision main.
func (s *Store) read(r Range, main int64, c *collector) (err error) {
	it, err := s.source().keysIter(r)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, it.Close()) }()
	// A compaction may have happened before the iterator was created.
	if main < s.Compacted() {
		return ErrCompacted
	}
	return c.collect(it, r, main)
}

// collect adds the keys of r at revision main, from an iterator over them.
func (c *collector) collect(it diskIter, r Range, main int64) (err error) {
	switch {
	case len(r.End) == 0:
		err = c.collectOne(it, r.Key, main)
	case c.options.lastKeys():
		err = c.collectLast(it, r, main)
	default:
		err = c.collectAll(it, r, main)
	}
	if err != nil {
		return err
	}
	return c.completeTop(it)
}

func (c *collector) collectOne(it diskIter, key []byte, main int64) error {
	if _, exists, err := it.seekKey(appendVersionedKey(nil, key, seekVersion(main))); err != nil || !exists {
		return err
	}
	return c.add(Visited{it: it})
}

// collectLast counts the keys, and reads only the last ones.
func (c *collector) collectLast(it diskIter, r Range, main int64) error {
	all := newCollector(c.db, ReadOptions{CountOnly: true, Reserve: c.options.Reserve})
	all.counter, c.counter = c.counter, nil
	err := all.collectAll(it, r, main)
	if err == nil && all.count > c.options.Limit {
		r, err = it.spanOfLast(c.options.Limit, main, c.visit)
	}
	if err != nil {
		return err
	}
	err = c.collectAll(it, r, main)
	c.count = all.count
	return err
}

func (c *collector) collectAll(it diskIter, r Range, main int64) error {
	err := it.walkVersions(r, main, nil, func(key []byte, _ int64, exists bool) error {
		if err := c.visit(); err != nil || !exists {
			return err
		}
		full := c.full()
		if total, known := c.counter.Visit(key, c.count, full); known {
			c.count = total
			return errCountKnown
		}
		if !full {
			return c.add(Visited{it: it})
		}
		c.count++
		if c.chunkBytes > 0 {
			return errChunkFull
		}
		return nil
	})
	if errors.Is(err, errCountKnown) {
		return nil
	}
	if err == nil {
		c.counter.Finish(c.count)
	}
	return err
}
