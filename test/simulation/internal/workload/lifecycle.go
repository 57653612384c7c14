// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// compressedSize is just large enough for a value to be compressed.
const compressedSize = 1100

// lifecycle changes a key that others seldom write, and reads it after each step and after a
// compaction. The next write to an ordinary key hides a wrong version too soon.
func (c *client) lifecycle() {
	c = c.asRoot()
	key := fmt.Append(nil, "~/", c.Uint32()) // among the last, because only an open range may be deleted before a put
	read, remove := &pb.RangeRequest{Key: key}, &pb.DeleteRangeRequest{Key: key, RangeEnd: []byte{0}}
	for range 2 + c.IntN(2) {
		put := putOp(&pb.PutRequest{Key: key, Value: c.bytes(pick(c.Rand, 20, compressedSize, compressedSize)), Lease: pick(c.Rand, 0, c.liveLease())})
		c.txn(pick(c.Rand, txnOf(put), txnOf(deleteOp(remove), put)))
		_, _ = c.get(read)
		if c.failed {
			return
		}
	}
	removed := new(pb.DeleteRangeResponse)
	if c.write(pb.KV_DeleteRange_FullMethodName, remove, removed) != nil {
		return
	}
	r := &pb.CompactionRequest{Revision: removed.Header.Revision, Physical: true}
	if next := new(pb.PutResponse); c.chance(70) && c.write(pb.KV_Put_FullMethodName, c.putRequest(), next) == nil {
		r.Revision = next.Header.Revision // a tombstone at the compact revision is kept
	}
	if c.write(pb.KV_Compact_FullMethodName, r, new(pb.CompactionResponse)) == nil {
		_ = c.hash(r.Revision)
	}
	_, _ = c.get(&pb.RangeRequest{Key: key, RangeEnd: remove.RangeEnd}) // bypasses the record cache
}
