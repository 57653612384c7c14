// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// BulkPrefix begins the keys of Fill. They lie before all others, so that few ranges
// have them.
const BulkPrefix = "!"

var bulkKeys = span{[]byte(BulkPrefix), []byte{BulkPrefix[0] + 1}}

// Bulk describes data that fills disks.
type Bulk struct {
	Bytes      int // at most
	Key, Value int // lengths; a key has at least 16 bytes
	Rate       int // bytes a second
}

// bulkBatch is the size of a request of Fill.
const bulkBatch = 64 << 10

// tighten leaves out the requests that write much at once, and alarms that no member clears.
func (p *profile) tighten() {
	p.floods, p.large, p.alarms = false, false, false
	p.sizes = slices.DeleteFunc(p.sizes, func(n int) bool { return n > 2000 })
}

// Fill writes data that cannot be compressed, until ctx ends. It also deletes
// and compacts parts of it, and more so once writes are refused.
func (w *Workload) Fill(ctx context.Context, seed uint64, b Bulk) {
	first := &client{w: w, ctx: ctx, Rand: rand.New(rand.NewPCG(seed, 0xb01c)), keys: w.profile.keys}
	c, stays, churn := first.fork().asRoot(), first.chance(50), pick(first.Rand, 0, 0, 2, 10)
	pause := time.Second * bulkBatch / time.Duration(b.Rate)
	for written := 0; written < b.Bytes && c.sleep(pause); {
		if !stays || c.failed && c.chance(20) {
			c = c.fork().asRoot()
		}
		c.timeout, c.failed = time.Second, false
		err := c.write(pb.KV_Txn_FullMethodName, c.bulkPuts(b), new(pb.TxnResponse))
		full := is(err, rpctypes.ErrGRPCNoSpace)
		if full {
			w.config.Reach(reachFull)
			c.sleep(c.upTo(time.Second))
		} else {
			written += bulkBatch
		}
		if c.chance(churn) || full && c.chance(30) {
			c.deleteBulk()
		}
	}
}

func bulkKey(part int) []byte { return fmt.Appendf(nil, "%s%02x", BulkPrefix, part) }

func (c *client) bulkPuts(b Bulk) *pb.TxnRequest {
	r, part := new(pb.TxnRequest), c.IntN(256)
	for range max(1, min(100, bulkBatch/(b.Key+b.Value))) {
		r.Success = append(r.Success, putOp(&pb.PutRequest{Key: append(bulkKey(part), c.noise(b.Key)...), Value: c.noise(b.Value)}))
	}
	return r
}

// noise returns bytes that cannot be compressed.
func (c *client) noise(n int) []byte {
	b := make([]byte, 0, n+8)
	for len(b) < n {
		b = binary.LittleEndian.AppendUint64(b, c.Uint64())
	}
	return b[:n]
}

// deleteBulk deletes a part of the data or all of it, and may compact.
func (c *client) deleteBulk() {
	from := c.IntN(256)
	r := &pb.DeleteRangeRequest{Key: bulkKey(from), RangeEnd: bulkKey(min(255, from+pick(c.Rand, 4, 16, 64)))}
	if c.chance(20) {
		r.Key, r.RangeEnd = bulkKeys.key, bulkKeys.end
	}
	if is(c.write(pb.KV_DeleteRange_FullMethodName, r, new(pb.DeleteRangeResponse)), rpctypes.ErrGRPCNoSpace) {
		c.w.config.Reach(reachLargeDelete)
	}
	if c.chance(50) {
		_ = c.write(pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: c.now().revision}, new(pb.CompactionResponse))
	}
}

// BulkBytes returns the size of the keys and values of Fill that exist.
func (w *Workload) BulkBytes() (bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, kv := range w.list(bulkKeys, w.revision()) {
		bytes += len(kv.Key) + len(kv.Value)
	}
	return bytes
}
