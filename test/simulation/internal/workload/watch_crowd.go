// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// crowdPrefix begins the keys of crowds, which few other requests cover.
const crowdPrefix = "y/"

func (c *client) runCrowds() {
	for c.sleep(c.upTo(2 * time.Second)) {
		f := c.fork()
		if !f.target.Agent { // as in runWatches
			f = c.fork()
		}
		f.asRoot().crowd()
	}
}

// crowd writes large values, and after each few opens streams at its target that watch
// them from the recent past. Many stop reading at once. So later ones find quotas spent
// and buffers full, and share ranges with watchers that have fallen behind.
func (c *client) crowd() {
	var revisions []int64
	var stalled []*pb.WatchCreateRequest
	join := func(stall time.Duration, like ...*pb.WatchCreateRequest) {
		var requests []*pb.WatchCreateRequest
		for _, r := range like {
			r = proto.CloneOf(r)
			r.StartRevision = revisions[len(revisions)-1-c.IntN(min(len(revisions), 3))]
			requests = append(requests, r)
		}
		c.asRoot().spawn(func(f *client) { f.joinCrowd(requests, stall) })
	}
	for round := 1; round <= 10 && c.sleep(c.upTo(700*time.Millisecond)); round++ {
		for range 1 + c.IntN(3) {
			r, out := &pb.PutRequest{Key: fmt.Append(nil, crowdPrefix, c.IntN(2)), Value: c.bytes(3000 + c.IntN(9000))}, new(pb.PutResponse)
			if c.fork().asRoot().write(pb.KV_Put_FullMethodName, r, out) == nil {
				revisions = append(revisions, out.Header.Revision)
			}
		}
		for n := pick(c.Rand, 1, 1, 2, 3); n > 0 && len(revisions) > 0; n-- {
			if known := len(stalled); known == 0 || c.chance(100-15*round) {
				for range 2 + c.IntN(4) {
					stalled = append(stalled, &pb.WatchCreateRequest{
						Key: []byte(crowdPrefix), RangeEnd: fmt.Append(nil, crowdPrefix, "2", c.Uint32()), PrevKv: c.chance(70),
					})
				}
				join(2*time.Second+c.upTo(4*time.Second), stalled[known:]...)
			} else {
				join(0, pick(c.Rand, stalled...), pick(c.Rand, stalled...), pick(c.Rand, stalled...))
			}
		}
	}
	r := &pb.DeleteRangeRequest{Key: []byte(crowdPrefix), RangeEnd: []byte(crowdPrefix + "2")}
	_ = c.write(pb.KV_DeleteRange_FullMethodName, r, new(pb.DeleteRangeResponse))
}

// joinCrowd opens a stream that may stall after its first response.
func (c *client) joinCrowd(requests []*pb.WatchCreateRequest, stall time.Duration) {
	ctx, cancel := context.WithTimeout(c.ctx, stall+time.Second)
	defer cancel()
	s := &watchStream{client: c, stall: stall}
	s.ctx = ctx
	s.run(func() {
		for _, r := range requests {
			s.create(r)
		}
		s.settle(s.now().revision)
	})
}
