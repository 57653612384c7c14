// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"math"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cleatd/cleat/admin"
)

// hash checks a member's hash of its history up to a revision; 0 is its newest.
func (c *client) hash(revision int64) error {
	c = c.asRoot()
	w, got := c.w, new(pb.HashKVResponse)
	k := c.newCall(pb.Maintenance_HashKV_FullMethodName, &pb.HashKVRequest{Revision: revision})
	if err := c.invoke(k, got); err != nil {
		if revision != 0 || !is(err, rpctypes.ErrGRPCCompacted) { // a compaction may overtake it
			c.checkVerdict(k, err, 0, func(at int) error { return w.begin(at).validate(rangeOp(&pb.RangeRequest{Revision: revision})) })
		}
		return err
	}
	w.verify(ruleState, k, func() string {
		at, compacted := got.HashRevision, got.CompactRevision
		if at > w.revision() || revision != 0 && at != revision || !w.since(0, func(i int) bool { return w.points[i].compacted == compacted }) {
			return fmt.Sprintf("gets {%s}, with revisions that never were", text(got))
		}
		// Without a key at the revision, etcd hashes what its compaction has left.
		want := w.keyspace.hash(at, compacted, at)
		return unless(got.Hash == want || len(w.list(allKeys, at)) == 0 && got.Hash == w.keyspace.hash(at, compacted, compacted),
			"gets {%s}; want the hash %d", text(got), want)
	})
	if got.CompactRevision == revision && !c.target.Agent {
		c.checkSameHash(k, got)
	}
	return nil
}

// checkSameHash repeats a request whose hash is not the one from before the compaction at its
// revision. That is right only if the member lacks that hash, which only a checkpoint or a
// replay can change.
func (c *client) checkSameHash(k *call, first *pb.HashKVResponse) {
	w, again := c.w, new(pb.HashKVResponse)
	if c.invoke(c.newCall(k.method, k.request), again) != nil {
		return
	}
	w.verify(ruleState, k, func() string {
		return unless(again.CompactRevision == first.CompactRevision || c.target.Interrupted() >= w.madeAt[min(first.HashRevision, w.revision())],
			"gets {%s}, and then {%s}", text(first), text(again))
	})
}

// status returns nil if it fails.
func (c *client) status() *pb.StatusResponse {
	w, got := c.w, new(pb.StatusResponse)
	k := c.newCall(pb.Maintenance_Status_FullMethodName, new(pb.StatusRequest))
	ctx, cancel := c.deadline()
	defer cancel()
	// A member responds during its replay too, so the header is no position.
	if c.noteError(k, c.conn.Invoke(ctx, k.method, k.request, got)) != nil {
		return nil
	}
	w.verify(ruleResponse, k, func() string {
		return unless(got.GetHeader().GetRevision() <= w.revision(), "gets {%s}, but the log ends at revision %d", text(got), w.revision())
	})
	return got
}

// raiseAlarm refuses growth for a moment.
func (c *client) raiseAlarm() {
	w, busy := c.w, false
	w.locked(func() { busy, w.alarmUntil = w.alarmUntil == math.MaxInt64, math.MaxInt64 })
	if busy {
		return
	}
	_ = c.asRoot().setAlarm(pb.AlarmRequest_ACTIVATE) // it may have been raised anyway
	c.sleep(c.upTo(500 * time.Millisecond))
	c.insist(func(c *client) error { return c.setAlarm(pb.AlarmRequest_DEACTIVATE) })
	w.locked(func() { w.alarmUntil = w.config.Now() + time.Second })
}

// freeze raises the alarm CORRUPT for as long as leases last. It also refuses the commands
// of the leader's own tasks, which must try again without a new term.
func (c *client) freeze() {
	_ = c.changeAlarm(pb.AlarmType_CORRUPT, pb.AlarmRequest_ACTIVATE) // it may have been raised anyway
	c.sleep(c.upTo(maxShortTTL * time.Second))
	c.insist(func(c *client) error { return c.changeAlarm(pb.AlarmType_CORRUPT, pb.AlarmRequest_DEACTIVATE) })
}

func (c *client) setAlarm(action pb.AlarmRequest_AlarmAction) error {
	return c.changeAlarm(ownAlarm.kind, action)
}

func (c *client) changeAlarm(kind pb.AlarmType, action pb.AlarmRequest_AlarmAction) error {
	r := &pb.AlarmRequest{Action: action, Alarm: kind, MemberID: ownAlarm.member}
	return c.invoke(c.newCall(pb.Maintenance_Alarm_FullMethodName, r), new(pb.AlarmResponse))
}

func (c *client) history() {
	s := c.span()
	r := &admin.ChangesRequest{Key: s.key, RangeEnd: s.end, Limit: pick[int64](c.Rand, 1, 5, 50, 200), Values: c.chance(50)}
	if c.chance(50) {
		r.Since = c.someRevision()
	}
	c.changes(r)
}

func (c *client) changes(r *admin.ChangesRequest) {
	w, s := c.w, span{r.Key, r.RangeEnd}
	k, got := c.newCall(admin.History_Changes_FullMethodName, r), new(admin.ChangesResponse)
	refusal := func(at int) error { return w.points[at].rules.mayRead(w.points[at].rules.as(k.user), s) }
	if err := receive(c, k, func(part *admin.ChangesResponse) { proto.Merge(got, part) }); err != nil {
		c.checkVerdict(k, err, k.from, refusal)
		return
	}
	w.verify(ruleResponse, k, func() string {
		if !w.since(k.from, func(at int) bool { return refusal(at) == nil }) {
			return "succeeds without permission"
		}
		return w.checkChangesLocked(k, r, got)
	})
}

func (w *Workload) checkChangesLocked(k *call, r *admin.ChangesRequest, got *admin.ChangesResponse) string {
	newest, left := got.GetNewest().GetRevision(), got.Changes
	if len(left) > 0 {
		newest = max(newest, left[0].GetAt().GetRevision())
	}
	if newest < w.points[k.from].revision || newest > w.revision() || int64(len(left)) > r.Limit {
		return fmt.Sprintf("gets %d changes up to revision %d", len(left), newest)
	}
	for revision := newest; revision >= max(r.Since, w.points[k.from].compacted, 1); revision-- {
		origin := w.changes[revision]
		for _, kv := range slices.Backward(origin.kvs) {
			if !(span{r.Key, r.RangeEnd}).contains(kv.Key) {
				continue
			}
			if len(left) == 0 {
				return unless(int64(len(got.Changes)) == r.Limit || revision < w.now().compacted, "lacks {%s}", text(kv))
			}
			want := &admin.Change{
				Key: kv.Key, At: &admin.Moment{Revision: revision, Time: left[0].GetAt().GetTime()},
				Deleted: kv.Version == 0, Size: int64(len(kv.Value)), Lease: kv.Lease,
			}
			if r.Values {
				want.Value = kv.Value
			}
			if left[0].User != "" || left[0].Expired { // old formats and compactions leave no origin
				want.User, want.Issuer, want.Expired = origin.user, origin.issuer, origin.expired
			}
			if !proto.Equal(left[0], want) {
				return "gets a change that " + mismatch(left[0], want)
			}
			left = left[1:]
		}
	}
	return unless(len(left) == 0, "gets %d changes too many", len(left))
}

func (c *client) locate() {
	w, r, got := c.w, &admin.LocateRequest{Revision: c.someRevision()}, new(admin.LocateResponse)
	if c.chance(50) {
		r = &admin.LocateRequest{Time: timestamppb.New(time.Now().Add(-c.upTo(20 * time.Second)))}
	}
	k := c.newCall(admin.History_Locate_FullMethodName, r)
	if c.invoke(k, got) != nil {
		return
	}
	w.verify(ruleResponse, k, func() string {
		oldest, newest, at := got.GetOldest().GetRevision(), got.GetNewest().GetRevision(), got.GetAt().GetRevision()
		kept := oldest <= r.Revision && r.Revision <= newest
		return unless(w.since(k.from, func(i int) bool { return max(w.points[i].compacted, 1) == oldest }) &&
			w.points[k.from].revision <= newest && newest <= w.revision() && (r.Time != nil || kept == (at == r.Revision)),
			"gets {%s}", text(got))
	})
}
