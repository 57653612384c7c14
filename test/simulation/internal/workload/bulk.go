// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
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
	Batch      int // bytes of a request; zero: 64 KiB
	Rate       int // bytes a second
	Churn      int // percent of the writes that a delete follows
}

// In runs about space, the bulk data takes nearly all the time.
func init() {
	shapes["space"] = func(p *profile, _ *rand.Rand, _ uint64) {
		p.filler, p.streams, p.width, p.snapshots, p.passwords = 0, 1, 4, false, false
	}
	shapes["endurance"] = func(p *profile, r *rand.Rand, round uint64) {
		shapes["space"](p, r, round)
		p.tighten()
	}
}

// tighten leaves out the requests that write much at once, and alarms that no member clears.
func (p *profile) tighten() {
	p.floods, p.large, p.alarms = false, false, false
	p.sizes = slices.DeleteFunc(p.sizes, func(n int) bool { return n > 2000 })
}

// Fill writes data that cannot be compressed, until ctx ends. It may also delete
// and compact parts of it.
func (w *Workload) Fill(ctx context.Context, seed uint64, b Bulk) {
	c := w.bulkClient(ctx, seed)
	stays := c.chance(50)
	puts := max(1, min(100, cmp.Or(b.Batch, 64<<10)/(b.Key+b.Value)))
	batch := puts * (b.Key + b.Value)
	pause := time.Second * time.Duration(batch) / time.Duration(b.Rate)
	for written := 0; written < b.Bytes && c.sleep(pause); {
		if !stays || c.failed {
			c = c.fork().asRoot()
		}
		c.timeout, c.failed = 250*time.Millisecond, false
		err := c.write(pb.KV_Txn_FullMethodName, c.bulkPuts(b, puts), new(pb.TxnResponse))
		switch {
		case is(err, rpctypes.ErrGRPCNoSpace):
			w.config.Reach(reachFull)
			stays = false // another member may have space
			c.sleep(4 * pause)
		case err != nil:
			stays = true // at the next member that responds
		default:
			written += batch
		}
		if c.chance(b.Churn) {
			c.deleteBulk()
		}
	}
}

// RaceAlarm raises and clears the alarm NOSPACE, each amid puts. A fault may leave it raised.
func (w *Workload) RaceAlarm(seed uint64) {
	c := w.bulkClient(context.Background(), seed)
	for _, action := range []pb.AlarmRequest_AlarmAction{pb.AlarmRequest_ACTIVATE, pb.AlarmRequest_DEACTIVATE} {
		var requests sync.WaitGroup
		alarm := c.IntN(6)
		for i := range 8 {
			f := c.asRoot()
			f.timeout = c.timeout
			if i == alarm {
				requests.Go(func() { _ = f.setAlarm(action) })
			} else {
				requests.Go(f.put)
			}
		}
		requests.Wait()
	}
}

// ClearAlarm tries to clear the alarm of RaceAlarm.
func (w *Workload) ClearAlarm(seed uint64) {
	_ = w.bulkClient(context.Background(), seed).setAlarm(pb.AlarmRequest_DEACTIVATE)
}

// BulkKey returns where one of the 256 parts of the data begins.
func BulkKey(part int) []byte { return fmt.Appendf(nil, "%s%02x", BulkPrefix, part) }

func (c *client) bulkPuts(b Bulk, puts int) *pb.TxnRequest {
	r := new(pb.TxnRequest)
	for range puts {
		r.Success = append(r.Success, putOp(&pb.PutRequest{Key: append(BulkKey(c.IntN(256)), c.noise(b.Key)...), Value: c.noise(b.Value)}))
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
	r := &pb.DeleteRangeRequest{Key: BulkKey(from), RangeEnd: BulkKey(min(255, from+pick(c.Rand, 4, 16, 64)))}
	if c.chance(20) {
		r.Key, r.RangeEnd = bulkKeys.key, bulkKeys.end
	}
	c.deleteOnce(r)
	if c.chance(50) {
		_ = c.write(pb.KV_Compact_FullMethodName, &pb.CompactionRequest{Revision: c.now().revision}, new(pb.CompactionResponse))
	}
}

// DeleteBulk tries to delete all data of Fill with one request. It returns how many keys
// that has deleted, or zero if it has failed.
func (w *Workload) DeleteBulk(ctx context.Context, seed uint64) int64 {
	return w.bulkClient(ctx, seed).deleteOnce(&pb.DeleteRangeRequest{Key: bulkKeys.key, RangeEnd: bulkKeys.end})
}

func (c *client) deleteOnce(r *pb.DeleteRangeRequest) (deleted int64) {
	response := new(pb.DeleteRangeResponse)
	if is(c.write(pb.KV_DeleteRange_FullMethodName, r, response), rpctypes.ErrGRPCNoSpace) {
		c.w.config.Reach(reachLargeDelete)
	}
	return response.Deleted
}

// bulkClient returns a client of a random target, whose requests may time out.
func (w *Workload) bulkClient(ctx context.Context, seed uint64) *client {
	first := &client{w: w, ctx: ctx, Rand: rand.New(rand.NewPCG(seed, 0xb01c)), keys: w.profile.keys}
	c := first.fork().asRoot()
	c.timeout = time.Second
	return c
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

// StoredBytes returns the size of all keys and values that are not compacted.
func (w *Workload) StoredBytes() (bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	compacted := w.now().compacted
	for _, h := range w.keys {
		oldest := h.at(compacted)
		for _, kv := range h.versions {
			if kv == oldest || kv.ModRevision > compacted {
				bytes += len(kv.Key) + len(kv.Value)
			}
		}
	}
	return bytes
}

// UncompactedDeletes returns the size of the deleted keys of Fill that the next history
// compaction writes again.
func (w *Workload) UncompactedDeletes() (bytes int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, h := range w.keys {
		if last := h.versions[len(h.versions)-1]; bulkKeys.contains(h.key) && last.Version == 0 && last.ModRevision >= w.now().compacted {
			bytes += len(h.key)
		}
	}
	return bytes
}
