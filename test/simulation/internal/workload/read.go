// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"
	"slices"
	"sort"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// maxCacheAge is how old the state may be from which an agent serves reads, by its clock.
const maxCacheAge = 5 * time.Second

func (c *client) get(r *pb.RangeRequest) (*pb.RangeResponse, error) {
	k, out := c.newCall(pb.KV_Range_FullMethodName, r), new(pb.RangeResponse)
	err := c.invoke(k, out)
	c.checkRange(k, r, out, err)
	return out, err
}

func (c *client) getStream(r *pb.RangeRequest) {
	k, out, chunks := c.newCall(pb.KV_RangeStream_FullMethodName, r), new(pb.RangeResponse), 0
	err := receive(c, k, func(chunk *pb.RangeStreamResponse) {
		proto.Merge(out, chunk.RangeResponse)
		chunks++
		if chunks == 2 {
			c.w.config.Reach(reachChunks)
		}
	})
	if is(err, rpctypes.ErrGRPCCompacted) && r.Revision == 0 { // a compaction may overtake it
		c.w.verify(ruleResponse, k, func() string {
			return unless(r.Serializable || c.w.now().compacted > c.w.points[k.from].revision, "fails with %v", err)
		})
		return
	}
	c.checkRange(k, r, out, err)
}

func (c *client) checkRange(k *call, r *pb.RangeRequest, got *pb.RangeResponse, err error) {
	c.checkRead(k, txnOf(rangeOp(r)), r.Serializable, got, err, func(e *execution) proto.Message { return e.read(r, e.base) })
}

// txn sends a transaction, which may be read-only.
func (c *client) txn(r *pb.TxnRequest) {
	out := new(pb.TxnResponse)
	if slices.ContainsFunc(leaves(r), func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }) {
		_ = c.write(pb.KV_Txn_FullMethodName, r, out) // checked
		return
	}
	k := c.newCall(pb.KV_Txn_FullMethodName, r)
	linearizable := slices.ContainsFunc(slices.Concat(r.Success, r.Failure), func(op *pb.RequestOp) bool {
		return !op.GetRequestRange().GetSerializable()
	})
	c.checkRead(k, r, !linearizable, out, c.invoke(k, out), func(e *execution) proto.Message { return e.run(r) })
}

// checkRead checks the outcome of a read that is equivalent to r.
func (c *client) checkRead(k *call, r *pb.TxnRequest, serializable bool, got response, err error, want func(*execution) proto.Message) {
	w, first := c.w, k.from
	if serializable {
		first = 0
	}
	refusal := func(at int) error { return w.begin(at).refusal(w.points[at].rules.as(k.user), r) }
	if err != nil {
		c.checkVerdict(k, err, first, refusal)
		return
	}
	revision := got.GetHeader().GetRevision()
	if !w.verify(ruleFresh, k, func() string { return w.staleLocked(k, got.GetHeader(), serializable) }) {
		return
	}
	w.verify(ruleResponse, k, func() string {
		var err error
		for at := max(first, w.pointOf(revision)); at <= w.newest() && w.points[at].revision == revision; at++ {
			if err = refusal(at); err == nil {
				return differ(got, want(w.begin(at)))
			}
		}
		return fmt.Sprintf("succeeds at revision %d; want %v", revision, err)
	})
	if !serializable {
		c.checkConfirmed(k, got.GetHeader())
	}
}

// checkConfirmed checks a response that needs a majority. It cannot come from a member
// that still leads in an older term than the log had before the request.
func (c *client) checkConfirmed(k *call, h *pb.ResponseHeader) {
	if c.target.Agent || h.GetRaftTerm() >= k.term {
		return
	}
	if s := c.asRoot().status(); s != nil && s.Leader == h.MemberId && s.Header.MemberId == h.MemberId && s.RaftTerm < k.term {
		c.w.locked(func() {
			c.w.failf(ruleDeposed, "%v succeeds at the leader of term %d, but term %d had begun", k, s.RaftTerm, k.term)
		})
	}
}

// checkVerdict checks that a read deserves its error at some point from first on.
func (c *client) checkVerdict(k *call, err error, first int, refusal func(at int) error) {
	w := c.w
	if !isVerdict(err) {
		return
	}
	w.verify(ruleResponse, k, func() string {
		return unless(c.reauthenticateLocked(err, first) || w.since(first, func(at int) bool { return is(err, refusal(at)) }),
			"fails with %v at revision %d or later", err, w.points[first].revision)
	})
	switch {
	case is(err, rpctypes.ErrGRPCCompacted):
		w.config.Reach(reachCompactedRead)
	case is(err, rpctypes.ErrGRPCPermissionDenied):
		w.config.Reach(reachDenied)
	}
}

// floorOf returns a point that the member of a response had reached before the call.
func (w *Workload) floorOf(k *call, h *pb.ResponseHeader) int {
	if h.GetMemberId() != k.floor.member {
		return 0
	}
	return w.pointOf(k.floor.revision)
}

// staleLocked checks the revision of a read's response.
func (w *Workload) staleLocked(k *call, h *pb.ResponseHeader, serializable bool) string {
	revision, applied := h.GetRevision(), w.points[k.from].revision
	seen, expiry := w.sightings[h.GetMemberId()], k.sent-w.slowest(maxCacheAge)-time.Second
	old := sort.Search(len(seen), func(i int) bool { return seen[i].at > expiry })
	switch {
	case revision < 1 || revision > w.revision():
		return fmt.Sprintf("has revision %d, but the log ends at %d", revision, w.revision())
	case revision < applied && !serializable:
		return fmt.Sprintf("has revision %d, but %d was applied before", revision, applied)
	case h.MemberId == k.floor.member && revision < k.floor.revision:
		return fmt.Sprintf("has revision %d, but member %x has responded with %d before", revision, h.MemberId, k.floor.revision)
	case old > 0 && revision < seen[old-1].revision:
		return fmt.Sprintf("has revision %d, but member %x had %d at %v", revision, h.MemberId, seen[old-1].revision, seen[old-1].at)
	case revision < applied:
		w.config.Reach(reachStaleRead)
	}
	return ""
}

// unless returns the problem unless all is well.
func unless(well bool, format string, args ...any) string {
	if well {
		return ""
	}
	return fmt.Sprintf(format, args...)
}
