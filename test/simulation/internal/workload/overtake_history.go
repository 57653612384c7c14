// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/cleatd/cleat/admin"
)

// during repeats a step until a request of another client has finished, but not for long.
func (c *client) during(request func(*client), step func()) {
	done := make(chan struct{})
	c.asRoot().spawn(func(f *client) {
		defer close(done)
		request(f)
	})
	for n := 0; n < 8 && c.sleep(c.upTo(time.Duration(1+n)*3*time.Millisecond)); n++ {
		select {
		case <-done:
			return
		default:
			step()
		}
	}
}

// overtakeHistory lists the newest changes while several users make more.
func (c *client) overtakeHistory() {
	c = c.onMember()
	c.during(func(c *client) { c.changes(&admin.ChangesRequest{Key: allKeys.key, RangeEnd: allKeys.end, Limit: 5}) }, func() {
		f := c.fork().on(c.target, pick(c.Rand, c.w.usersOf(c.target)...))
		if own := f.writableKeys(); len(own) > 0 {
			f.putWith(pick(c.Rand, own...), 0)
		}
	})
}

// overtakeTxn reads the past if a key is unchanged, while the key changes and a compaction
// follows at once. The compare and the read must see the same state.
func (c *client) overtakeTxn() {
	c = c.onMember()
	key, put := c.coldKey(), new(pb.PutResponse)
	if c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: key}, put) != nil {
		return
	}
	revision := put.Header.Revision
	r := txnOf(rangeOp(&pb.RangeRequest{Key: key, Revision: revision - 1, Serializable: true}))
	r.Compare = []*pb.Compare{{Key: key, Target: pb.Compare_MOD, TargetUnion: &pb.Compare_ModRevision{ModRevision: revision}}}
	change := func(c *client) { c.putWith(key, 0) }
	compact := func(c *client) {
		_ = c.write(pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: revision}, new(pb.CompactionResponse))
	}
	c.during(func(c *client) { c.inOneEntry(change, compact) }, func() { c.onMember().spawn(func(c *client) { c.txn(r) }) })
}
