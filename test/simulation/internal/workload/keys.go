// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// The methods in this file make requests of the KV service. They look into the model to
// aim at boundaries. write and get check the outcome, so most callers ignore it.

func (c *client) key() []byte { return c.inside(c.anyKey()) }

func (c *client) span() span { return c.confine(c.anySpan()) }

func (c *client) anyKey() []byte {
	if n := c.w.profile.filler; n > 0 && c.chance(10) {
		return fillerKey(c.IntN(n))
	}
	return pick(c.Rand, c.keys...)
}

func (c *client) anySpan() span {
	key, other := c.anyKey(), c.anyKey()
	switch n := c.IntN(20); {
	case n < 6:
		return span{key: key}
	case n < 11:
		return span{key[:1], []byte{key[0] + 1}}
	case n < 12:
		return span{key, other} // may be empty
	case n < 13:
		return span{key, []byte{0}}
	case n < 14:
		if (c.w.config.Tight || c.w.profile.large) && c.chance(97) {
			return span{bulkKeys.end, allKeys.end}
		}
		return allKeys
	case string(other) < string(key):
		key, other = other, key
	}
	if c.chance(50) {
		other = append(slices.Clone(other), 0)
	}
	return span{key, other}
}

func (c *client) bytes(n int) []byte {
	b := make([]byte, n)
	for i := range min(n, 16) {
		b[i], b[n-1-i] = byte('a'+c.IntN(3)), byte('a'+c.IntN(26))
	}
	for i := 16; i < n-16; i++ {
		b[i] = b[i%16] + byte(i>>4&7)
	}
	if n >= 1<<10 && b[0] != 'a' { // members do not compress what shrinks too much
		_, _ = rand.NewChaCha8([32]byte(b)).Read(b[16 : n/4]) // never fails
	}
	return b
}

func (c *client) value() []byte {
	n := pick(c.Rand, c.w.profile.sizes...)
	if c.chance(15) {
		n = compressedSize
	}
	if n > 200 {
		n += c.IntN(n/8) - n/16
	}
	return c.bytes(n)
}

func (c *client) now() (p point) {
	c.w.locked(func() { p = c.w.now() })
	return p
}

// current returns the newest version of a key, or nil.
func (c *client) current(key []byte) (kv *mvccpb.KeyValue) {
	c.w.locked(func() { kv = c.w.keyspace.get(key, c.w.revision()) })
	return kv
}

// someRevision returns a revision that is mostly at one end of the kept history.
func (c *client) someRevision() int64 {
	p := c.now()
	oldest := max(p.compacted, 1)
	return max(pick(c.Rand, p.revision, p.revision-c.Int64N(8), p.revision+c.Int64N(3), oldest-1+c.Int64N(3), oldest+c.Int64N(p.revision-oldest+1)), 1)
}

func (c *client) putRequest() *pb.PutRequest {
	r := &pb.PutRequest{Key: c.key(), PrevKv: c.chance(25), IgnoreValue: c.chance(5), IgnoreLease: c.chance(5)}
	if !r.IgnoreValue {
		r.Value = c.value()
	}
	if !r.IgnoreLease && c.chance(c.w.profile.leased) {
		r.Lease = c.liveLease()
	}
	return r
}

func (c *client) deleteRequest() *pb.DeleteRangeRequest {
	s := c.span()
	if c.chance(40) || s.contains(fillerKey(1)) && c.chance(95) { // the filler should last
		s = span{key: c.key()}
	}
	return &pb.DeleteRangeRequest{Key: s.key, RangeEnd: s.end, PrevKv: c.chance(40)}
}

func (c *client) rangeRequest() *pb.RangeRequest {
	s := c.span()
	r := &pb.RangeRequest{Key: s.key, RangeEnd: s.end, Serializable: c.chance(30), KeysOnly: c.chance(15), CountOnly: c.chance(10)}
	if c.chance(30) {
		r.Revision = c.someRevision()
	}
	if c.chance(35) || s.contains(fillerKey(1)) && c.chance(80) {
		r.Limit = pick[int64](c.Rand, 1, 1, 2, 3, 5, 10, 11, 30)
	}
	if c.chance(25) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(c.IntN(3)), pb.RangeRequest_SortTarget(c.IntN(5))
	}
	for c.chance(15) {
		kv := c.current(c.key())
		*pick(c.Rand, &r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision) = pick(c.Rand, kv.GetModRevision(), kv.GetCreateRevision())
	}
	return r
}

func (c *client) compare() *pb.Compare {
	s := span{key: c.key()}
	if c.chance(30) {
		s = c.span()
	}
	r := &pb.Compare{Key: s.key, RangeEnd: s.end, Target: pb.Compare_CompareTarget(c.IntN(5)), Result: pb.Compare_CompareResult(c.IntN(4))}
	kv, off := c.current(s.key), pick[int64](c.Rand, 0, 0, 0, -1, 1)
	if c.chance(15) {
		kv = c.current(c.key())
	}
	switch r.Target {
	case pb.Compare_VERSION:
		r.TargetUnion = &pb.Compare_Version{Version: kv.GetVersion() + off}
	case pb.Compare_CREATE:
		r.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: kv.GetCreateRevision() + off}
	case pb.Compare_MOD:
		r.TargetUnion = &pb.Compare_ModRevision{ModRevision: kv.GetModRevision() + off}
	case pb.Compare_VALUE:
		r.TargetUnion = &pb.Compare_Value{Value: kv.GetValue()}
	case pb.Compare_LEASE:
		r.TargetUnion = &pb.Compare_Lease{Lease: kv.GetLease()}
	}
	return r
}

// guard returns a compare that holds now, often of a range.
func (c *client) guard() *pb.Compare {
	for {
		r, holds := c.compare(), false
		c.w.locked(func() { holds = c.w.holds(r, c.w.revision()) })
		if holds && (len(r.RangeEnd) > 0 || c.chance(20)) {
			return r
		}
	}
}

// writeSet is the puts and deletes of one branch of a transaction.
type writeSet []*pb.RequestOp

// txnRequest returns a transaction that changes no key twice, nor one of taken.
func (c *client) txnRequest(depth int, readOnly bool, taken *writeSet) *pb.TxnRequest {
	r := new(pb.TxnRequest)
	for range c.IntN(3) {
		r.Compare = append(r.Compare, c.compare())
	}
	if len(r.Compare) > 0 && c.chance(20) { // members remember the results of equal compares
		similar := proto.CloneOf(r.Compare[0])
		similar.Result = pb.Compare_CompareResult(c.IntN(4))
		r.Compare = append(r.Compare, similar, pick(c.Rand, r.Compare...))
	}
	if c.chance(25) || readOnly && c.chance(25) {
		return &pb.TxnRequest{Compare: []*pb.Compare{c.guard(), c.guard()}, Success: c.branch(depth, readOnly, taken)}
	}
	other := slices.Clone(*taken)
	r.Success, r.Failure = c.branch(depth, readOnly, taken), c.branch(depth, readOnly, &other)
	*taken = append(*taken, other...)
	return r
}

func (c *client) branch(depth int, readOnly bool, taken *writeSet) (ops []*pb.RequestOp) {
	serializable := c.chance(30)
	for range c.IntN(6 - 2*depth) {
		var op *pb.RequestOp
		switch n := c.IntN(10); {
		case n == 0 && depth < 2:
			ops = append(ops, txnOp(c.txnRequest(depth+1, readOnly, taken)))
			continue
		case n < 4 || readOnly:
			r := c.rangeRequest()
			r.Serializable = r.Serializable || serializable
			if c.chance(60) {
				r.Revision = 0
			}
			ops = append(ops, rangeOp(r))
			continue
		case n < 8:
			op = putOp(c.putRequest())
		default:
			op = deleteOp(c.deleteRequest())
		}
		if !slices.ContainsFunc(*taken, func(old *pb.RequestOp) bool { return overlap([]*pb.RequestOp{old, op}) }) {
			ops, *taken = append(ops, op), append(*taken, op)
		}
	}
	return ops
}

// put often reads the key back, from this target or another.
func (c *client) put() {
	r := c.putRequest()
	if c.write(pb.KV_Put_FullMethodName, r, new(pb.PutResponse)) != nil || !c.chance(20) {
		return
	}
	if c.chance(50) {
		_, _ = c.get(&pb.RangeRequest{Key: r.Key, Serializable: true})
		return
	}
	_, _ = c.fork().get(&pb.RangeRequest{Key: r.Key})
}

func (c *client) delete() {
	_ = c.write(pb.KV_DeleteRange_FullMethodName, c.deleteRequest(), new(pb.DeleteRangeResponse))
}

func (c *client) getKey() { _, _ = c.get(&pb.RangeRequest{Key: c.key(), Serializable: c.chance(30)}) }

func (c *client) streamRange() {
	s, r := c.span(), c.rangeRequest()
	r = &pb.RangeRequest{
		Key: s.key, RangeEnd: s.end, Revision: r.Revision, Limit: r.Limit, SortTarget: r.SortTarget,
		Serializable: r.Serializable, KeysOnly: r.KeysOnly, CountOnly: r.CountOnly,
	}
	c.getStream(r)
}

// poll repeats reads of a few ranges, which agents and members then cache.
func (c *client) poll() {
	key := c.w.profile.keys[0]
	s := c.confine(pick(c.Rand, span{key: key}, span{key[:1], []byte{key[0] + 1}}, span{[]byte("a"), []byte("e")}, span{[]byte("f"), []byte("g")}))
	for n := 1 + c.IntN(6); n > 0 && !c.failed; n-- {
		r := &pb.RangeRequest{}
		if c.chance(40) {
			r = c.rangeRequest()
		}
		r.Key, r.RangeEnd, r.Serializable = s.key, s.end, true
		if s.contains(fillerKey(1)) {
			r.Key, r.Limit = pick(c.Rand, s.key, fillerKey(c.IntN(30))), 10 // pages
		}
		_, _ = c.get(r)
		if c.chance(25) {
			_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: c.inside(key), Value: c.value()}, new(pb.PutResponse))
		}
	}
}

// swap updates a key as Kubernetes does.
func (c *client) swap() {
	put := c.putRequest()
	unchanged := &pb.Compare{Key: put.Key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: c.current(put.Key).GetModRevision()}}
	c.txn(&pb.TxnRequest{
		Compare: []*pb.Compare{unchanged},
		Success: []*pb.RequestOp{pick(c.Rand, putOp(put), putOp(put), deleteOp(&pb.DeleteRangeRequest{Key: put.Key}))},
		Failure: []*pb.RequestOp{rangeOp(&pb.RangeRequest{Key: put.Key})},
	})
}

// putAndDelete changes a key twice in one of the two ways that etcd admits.
func (c *client) putAndDelete() {
	put, d := c.putRequest(), c.deleteRequest()
	read := rangeOp(&pb.RangeRequest{Key: put.Key, RangeEnd: pick(c.Rand, nil, []byte("e"))})
	if c.w.profile.filler == 0 && c.chance(30) {
		d.Key, d.RangeEnd = put.Key, []byte{0}
		c.txn(txnOf(deleteOp(d), read, putOp(put), read))
		return
	}
	c.txn(txnOf(txnOp(txnOf(putOp(put))), read, txnOp(txnOf(deleteOp(d), deleteOp(&pb.DeleteRangeRequest{Key: put.Key}))), read))
}

// deletePrefix fills a prefix and deletes it. Random ranges seldom have several keys.
func (c *client) deletePrefix() {
	base, lease := c.inside(pick(c.Rand, c.keys...)), c.liveLease()
	key := func(i int) []byte { return fmt.Appendf(nil, "%s/%d", base, i) }
	fill := new(pb.TxnRequest)
	for i := range 2 + c.IntN(6) {
		fill.Success = append(fill.Success, putOp(&pb.PutRequest{Key: key(i), Value: c.bytes(pick(c.Rand, 20, 300)), Lease: pick(c.Rand, 0, lease)}))
	}
	c.txn(fill)
	if c.chance(50) { // a large delete flushes the other keys
		c.txn(txnOf(deleteOp(&pb.DeleteRangeRequest{Key: key(4), RangeEnd: key(8)})))
	}
	read := c.IntN(2)
	one := &pb.RangeRequest{Key: key(read)}
	_, _ = c.get(one)
	all := &pb.DeleteRangeRequest{Key: key(0), RangeEnd: key(8)}
	ops := []*pb.RequestOp{deleteOp(all), rangeOp(one), rangeOp(&pb.RangeRequest{Key: all.Key, RangeEnd: all.RangeEnd}),
		deleteOp(&pb.DeleteRangeRequest{Key: one.Key}), putOp(&pb.PutRequest{Key: base, Value: c.bytes(20)})}
	c.Shuffle(len(ops), func(i, j int) { ops[i], ops[j] = ops[j], ops[i] })
	var racing sync.WaitGroup
	for range c.IntN(4) { // some share the delete's batch
		f := c.asRoot()
		racing.Go(func() {
			if f.sleep(f.upTo(200 * time.Microsecond)) {
				f.txn(txnOf(putOp(&pb.PutRequest{Key: key(1 - read), PrevKv: f.chance(50)})))
			}
		})
	}
	c.txn(txnOf(ops...))
	racing.Wait()
	_, _ = c.get(one)
	if lease != 0 {
		c.timeToLive(lease)
	}
}

// heavyTxn takes long to apply, or makes a large revision.
func (c *client) heavyTxn() {
	r := new(pb.TxnRequest)
	switch n := 10 + c.IntN(30); c.IntN(3) {
	case 0:
		for i := range n {
			s := c.span()
			r.Compare = append(r.Compare, &pb.Compare{
				Key: s.key, RangeEnd: s.end, Target: pb.Compare_MOD, Result: pb.Compare_GREATER, TargetUnion: &pb.Compare_ModRevision{ModRevision: int64(-1 - i%5)},
			})
			r.Success = append(r.Success, rangeOp(&pb.RangeRequest{Key: s.key, RangeEnd: s.end, Limit: 1, CountOnly: c.chance(50)}))
		}
		if c.chance(70) {
			r.Success = append(r.Success, putOp(c.putRequest()))
		} else {
			r.Success = slices.Repeat(r.Success, maxTxnOps/n)
		}
	case 1:
		prefix, lease := c.key()[:1], c.putRequest().Lease
		for i := range n {
			r.Success = append(r.Success, putOp(&pb.PutRequest{Key: fmt.Appendf(nil, "%s/%d", prefix, i), Value: c.value(), Lease: lease}))
		}
	default:
		for range n / 4 {
			r.Success = append(r.Success, deleteOp(c.deleteRequest()))
		}
	}
	c.txn(r)
}

// flood writes more than a member buffers for a watcher while some of them stall, and
// then deletes it in a revision whose previous values need fragments.
func (c *client) flood() {
	c.w.locked(func() {
		for _, s := range c.w.streams {
			if s != nil && c.chance(50) {
				s.stall = c.upTo(10 * time.Second)
			}
		}
	})
	for i := 0; i < 22 && !c.failed; i++ {
		_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: fmt.Appendf(nil, "z/%d", i), Value: c.bytes(100 << 10)}, new(pb.PutResponse))
	}
	c.insist(func(c *client) error {
		return c.write(pb.KV_DeleteRange_FullMethodName, &pb.DeleteRangeRequest{Key: []byte("z/"), RangeEnd: []byte("z0")}, new(pb.DeleteRangeResponse))
	})
}

func (c *client) compact() {
	if !c.w.profile.auth || !c.now().rules.enabled || c.chance(80) {
		c = c.asRoot()
	}
	r, put := &pb.CompactionRequest{Revision: c.someRevision(), Physical: c.chance(30)}, new(pb.PutResponse)
	if c.chance(50) && c.write(pb.KV_Put_FullMethodName, c.putRequest(), put) == nil { // overtakes all reads in flight
		r.Revision = put.Header.Revision
	}
	if c.write(pb.KV_Compact_FullMethodName, r, new(pb.CompactionResponse)) != nil {
		return
	}
	s := c.span()
	_, _ = c.get(&pb.RangeRequest{Key: s.key, RangeEnd: s.end, Revision: r.Revision - c.Int64N(2)})
	if c.chance(10) && c.sleep(c.upTo(100*time.Millisecond)) {
		_ = c.hash(r.Revision)
	}
}

// undercut compacts as far as it can without failing the reads that it has just started.
func (c *client) undercut() {
	c = c.asRoot()
	put := new(pb.PutResponse)
	if c.write(pb.KV_Put_FullMethodName, c.putRequest(), put) != nil {
		return
	}
	revision := put.Header.Revision
	for range 3 {
		c.asRoot().spawn(func(f *client) {
			s := f.span()
			r := &pb.RangeRequest{Key: s.key, RangeEnd: s.end, Revision: revision, Serializable: true, Limit: 30}
			switch f.IntN(4) {
			case 0:
				_, _ = f.get(r)
			case 1:
				f.getStream(r)
			default:
				_ = f.hash(revision)
			}
		})
	}
	_ = c.write(pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: revision - c.Int64N(2), Physical: c.chance(30)}, new(pb.CompactionResponse))
}

// invalid sends a request that no state admits.
func (c *client) invalid() {
	key := c.key()
	put := putOp(&pb.PutRequest{Key: key})
	type refused struct {
		op   *pb.RequestOp
		want error
	}
	r := pick(c.Rand,
		refused{putOp(&pb.PutRequest{}), rpctypes.ErrGRPCEmptyKey},
		refused{deleteOp(&pb.DeleteRangeRequest{RangeEnd: key}), rpctypes.ErrGRPCEmptyKey},
		refused{rangeOp(&pb.RangeRequest{Key: key, SortTarget: 9}), rpctypes.ErrGRPCInvalidSortOption},
		refused{putOp(&pb.PutRequest{Key: key, Value: key, IgnoreValue: true}), rpctypes.ErrGRPCValueProvided},
		refused{putOp(&pb.PutRequest{Key: key, Lease: 1, IgnoreLease: true}), rpctypes.ErrGRPCLeaseProvided},
		refused{txnOp(txnOf(put, put)), rpctypes.ErrGRPCDuplicateKey},
		refused{txnOp(txnOf(put, txnOp(&pb.TxnRequest{Failure: []*pb.RequestOp{put}}))), rpctypes.ErrGRPCDuplicateKey},
		refused{txnOp(txnOf(put, deleteOp(&pb.DeleteRangeRequest{Key: key[:1], RangeEnd: []byte("z")}))), rpctypes.ErrGRPCDuplicateKey},
	)
	k := c.newCall(pb.KV_Txn_FullMethodName, txnOf(r.op))
	if err := c.invoke(k, new(pb.TxnResponse)); err == nil || isVerdict(err) && !is(err, r.want) {
		c.w.locked(func() { c.w.failf(ruleResponse, "%v ends with %v; want %v", k, err, r.want) })
	}
}
