// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// shapeWatches has about a hundred requests a second, which write, compact and repeat reads.
// Watchers come and go as fast.
func shapeWatches(p *profile, r *rand.Rand, round uint64) {
	weights := map[string]int{
		"put": 40, "delete": 14, "get": 8, "range": 3, "poll": 12, "reread": 3, "txn": 4, "heavy": 1,
		"history": 1, "watch": 8, "compact": pick(r, 2, 4, 6),
	}
	others := slices.DeleteFunc(p.kinds, func(k kind) bool { return weights[k.name] > 0 })
	if round%3 > 0 {
		others, p.auth = nil, false
	}
	p.kinds = nil
	for _, k := range allKinds() {
		if k.weight = weights[k.name]; k.weight > 0 {
			p.kinds = append(p.kinds, k)
		}
	}
	for _, k := range others {
		k.weight = 1
		p.kinds = append(p.kinds, k)
	}
	p.sizes = [][]int{{12, 12, 240, 2000}, {12, 300, 1500, 6000}, {0, 12, 40}, {12, 12, 12, 300, 20_000}, {12, 3000}}[round%5]
	p.filler, p.large, p.floods, p.snapshots, p.alarms = pick(r, 0, 0, 40, 300), false, false, false, false
	p.streams, p.watchPace, p.width, p.pause = pick(r, 4, 8, 12), 45*time.Millisecond, 4, 80*time.Millisecond
}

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
