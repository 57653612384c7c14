// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// The methods in this file aim at the caches of members and agents.

// readsBeforeCopy is after how many reads an agent copies a range.
const readsBeforeCopy = 10

// reread repeats one read at nearby revisions. A member derives responses from earlier
// ones, forwards and backwards.
func (c *client) reread() {
	r := c.rangeRequest()
	if c.chance(50) {
		r = &pb.RangeRequest{Key: r.Key, RangeEnd: r.RangeEnd, Limit: r.Limit, Serializable: true}
	}
	for n := 3 + c.IntN(6); n > 0 && !c.failed; n-- {
		r = proto.CloneOf(r)
		r.Revision = pick(c.Rand, 0, 0, max(c.now().revision-c.Int64N(30), 1))
		_, _ = c.get(r)
	}
}

// warmCache polls a new range at an agent until that has a copy, while others write to it.
// The range is small, so that it fits into any cache.
func (c *client) warmCache() {
	c = c.asRoot()
	if !c.target.Agent {
		c = c.fork().asRoot()
	}
	if !c.target.Agent || c.prefix != "" {
		return
	}
	r, warm := &pb.RangeRequest{Key: []byte("x/"), RangeEnd: fmt.Append(nil, "x/9", c.Uint32()), Serializable: true}, make(chan struct{})
	for writer := range 3 {
		c.fork().asRoot().spawn(func(f *client) {
			<-warm
			for n := 0; n < 2 && !f.failed && f.sleep(f.upTo(time.Millisecond)); n++ {
				_ = f.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: fmt.Append(nil, "x/", 2*writer+n), Value: f.bytes(12)}, new(pb.PutResponse))
			}
		})
	}
	c.needsLeader = false // only a member serves such reads
	read := func(times int, pause time.Duration) {
		for ; times > 0 && !c.failed && c.sleep(c.upTo(pause)); times-- {
			_, _ = c.get(r)
		}
	}
	read(readsBeforeCopy-1-c.IntN(4), 1)
	close(warm)
	read(4, 1)
	read(3, 10*time.Millisecond)
	// No option of a read may change the copy.
	other := c.rangeRequest()
	other.Key, other.RangeEnd, other.Revision, other.Serializable = r.Key, r.RangeEnd, 0, true
	other.SortOrder, other.SortTarget = pb.RangeRequest_SortOrder(c.IntN(3)), pb.RangeRequest_SortTarget(c.IntN(5))
	if !c.failed {
		_, _ = c.get(other)
	}
	read(1, 1)
}

// audit reads keys one by one whenever its member has started or installed a checkpoint,
// before new writes hide what the member remembers of its former state.
func (c *client) audit() {
	for last := c.target.Interrupted(); c.sleep(20 * time.Millisecond); {
		if c.target.Interrupted() == last {
			continue
		}
		last, c.failed = c.target.Interrupted(), false
		for n, i := range c.Perm(len(c.keys)) {
			if n < 12 && !c.failed {
				_, _ = c.get(&pb.RangeRequest{Key: c.keys[i], Serializable: n > 0})
			}
		}
	}
}

// maxEvicted is the size of the largest record cache that is cheap enough to overflow.
const maxEvicted = 64 << 10

// ballastBytes is a little below the largest record that a member caches.
const ballastBytes = 3500

// readEvicted changes a few keys in rounds, and reads them only after other requests have
// overflowed the record caches. Ordinary traffic uses each key again too soon for that.
func (c *client) readEvicted() {
	ballast := c.coldKey()
	remove := func(key []byte) { c.deleteOnce(&pb.DeleteRangeRequest{Key: key}) }
	keys := [][]byte{c.key(), c.key(), c.key(), c.coldKey(), c.coldKey(), c.coldKey()}
	for range 2 {
		for _, key := range keys {
			if c.chance(50) {
				remove(key)
			} else {
				_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: key, Value: c.value()}, new(pb.PutResponse))
			}
		}
		for range c.w.config.RecordCache / ballastBytes { // each read adds an entry
			_ = c.write(pb.KV_Put_FullMethodName, &pb.PutRequest{Key: ballast, Value: c.bytes(ballastBytes)}, new(pb.PutResponse))
			_, _ = c.get(&pb.RangeRequest{Key: ballast})
			remove(ballast)
		}
		for _, key := range keys {
			_, _ = c.get(&pb.RangeRequest{Key: key})
		}
	}
}
