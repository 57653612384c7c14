// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// equalWrites are the calls with the same request, and the commands that the log has
// for them. Nothing else identifies a call there. Most have one call, by their value.
type equalWrites struct {
	last               *call
	calls              int
	refused, abandoned int // responses that promise no effect, and that promise nothing
	applied            int // commands that have succeeded
	unclaimed          []*outcome
}

// equalToLocked returns the writes that have the same command as a request.
func (w *Workload) equalToLocked(request proto.Message) *equalWrites {
	switch r := request.(type) { // without what a member changes
	case *pb.LeaseGrantRequest:
		request = &pb.LeaseGrantRequest{ID: r.ID}
	case *pb.AuthUserAddRequest:
		request = &pb.AuthUserAddRequest{Name: r.Name}
	}
	key, _ := proto.MarshalOptions{}.MarshalAppend([]byte(proto.MessageName(request)), request) // it has been or will be sent
	if w.writes[string(key)] == nil {
		w.writes[string(key)] = new(equalWrites)
	}
	return w.writes[string(key)]
}

// Announce is called before somebody else sends a write that may equal a client's.
func (w *Workload) Announce(request proto.Message) {
	w.locked(func() { w.equalToLocked(request).calls++ })
}

// noteCommandLocked is called for each request in the log.
func (w *Workload) noteCommandLocked(request proto.Message, o *outcome) {
	same := w.equalToLocked(request)
	same.unclaimed = append(same.unclaimed, o)
	if same.calls == 0 || o.who.local { // another client's, or a member's own
		return
	}
	if o.err != nil {
		return
	}
	same.applied++
	if same.abandoned == same.calls {
		w.config.Reach(reachLateWrite)
	}
	w.checkCountLocked(same)
}

func (w *Workload) checkCountLocked(same *equalWrites) {
	if same.applied > same.calls-same.refused {
		w.failf(ruleOnce, "%v is applied %d times up to entry %d, but was sent %d times and refused %d times",
			same.last, same.applied, w.index, same.calls, same.refused)
	}
}

// claim takes the oldest command that was applied during a call and matches its
// response. Without one it returns a mismatch.
func (same *equalWrites) claim(k *call, mismatch func(*outcome) string) (*outcome, string) {
	problem := "is not in the log"
	for i, o := range same.unclaimed {
		if o.calls < k.id || o.who.name != k.user && !(k.user == passwordUser && o.who.name == root && o.who.revision == 0) { // without authentication, a token names nobody
			continue
		}
		problem = mismatch(o)
		if problem == "" {
			same.unclaimed = append(same.unclaimed[:i], same.unclaimed[i+1:]...)
			return o, ""
		}
	}
	return nil, problem
}

// write sends a request that goes through the log, and compares the response with what
// its command did in the model.
func (c *client) write(method string, request proto.Message, out response) error {
	w, k := c.w, c.newCall(method, request)
	var same *equalWrites
	w.locked(func() {
		same = w.equalToLocked(request)
		same.last = k
		same.calls++
	})
	err := c.invoke(k, out)
	switch {
	case err == nil:
		w.verify(ruleResponse, k, func() string { return w.acknowledgeLocked(k, same, out) })
		return nil
	case isVerdict(err):
		w.verify(ruleResponse, k, func() string { return c.explainRefusalLocked(k, same, err) })
	case !is(err, rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCNoSpace, rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrGRPCCorrupt):
		w.locked(func() { same.abandoned++ })
		return err
	}
	w.locked(func() {
		same.refused++
		w.checkCountLocked(same)
	})
	return err
}

func (w *Workload) acknowledgeLocked(k *call, same *equalWrites, got response) string {
	granted, grants := got.(*pb.LeaseGrantResponse)
	if grants { // the member may have chosen the ID
		same = w.equalToLocked(&pb.LeaseGrantRequest{ID: granted.ID})
	}
	o, problem := same.claim(k, func(o *outcome) string {
		switch revision := got.GetHeader().GetRevision(); {
		case o.err != nil:
			return fmt.Sprintf("should fail with %v", o.err)
		case revision != w.points[o.point].revision:
			return fmt.Sprintf("has revision %d; want %d", revision, w.points[o.point].revision)
		case o.response == nil:
			return ""
		}
		return differ(got, o.response)
	})
	if o == nil {
		return "is acknowledged, but " + problem
	}
	w.acked = max(w.acked, o.point)
	w.ageLeasesLocked(k)
	return ""
}

func (c *client) explainRefusalLocked(k *call, same *equalWrites, err error) string {
	w := c.w
	o, problem := same.claim(k, func(o *outcome) string { return unless(is(err, o.err), "should end with %v", o.err) })
	r, _ := k.request.(*pb.TxnRequest)
	repeats := r != nil && (overlap(leaves(txnOf(r.Success...))) || overlap(leaves(txnOf(r.Failure...))))
	// A member may refuse a request before the log by rules that are out of date, unless it
	// changes keys: that is authorized when it is applied.
	first := 0
	switch k.request.(type) {
	case *pb.PutRequest, *pb.DeleteRangeRequest, *pb.TxnRequest:
		first = k.from
	}
	if o != nil || repeats && is(err, rpctypes.ErrGRPCDuplicateKey) ||
		c.reauthenticateLocked(err, first) || w.since(first, func(at int) bool { return is(err, w.denial(k, at)) }) {
		return ""
	}
	return fmt.Sprintf("fails with %v, but %s", err, problem)
}

// denial returns the error of a write's permission check at a point.
func (w *Workload) denial(k *call, at int) error {
	e, who := w.begin(at), w.points[at].rules.as(k.user)
	switch r := k.request.(type) {
	case *pb.PutRequest:
		return e.authorize(who, txnOf(putOp(r)))
	case *pb.DeleteRangeRequest:
		return e.authorize(who, txnOf(deleteOp(r)))
	case *pb.TxnRequest:
		return e.authorize(who, r)
	case *pb.LeaseRevokeRequest:
		return e.mayEnd(who, r.ID)
	case *pb.LeaseGrantRequest:
		return nil
	}
	return w.points[at].rules.mayAdminister(who)
}
