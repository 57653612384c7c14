// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// execution is one transaction of the model. One that writes runs at the newest point.
type execution struct {
	*model
	at      int   // the point before it
	base    int64 // the revision there
	current int64 // base+1 after the first change
}

func (m *model) begin(at int) *execution {
	return &execution{m, at, m.points[at].revision, m.points[at].revision}
}

func (e *execution) txn(who caller, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	if err := e.refusal(who, r); err != nil {
		return nil, err
	}
	return e.run(r), nil
}

// refusal returns the error of a transaction, and changes nothing.
func (e *execution) refusal(who caller, r *pb.TxnRequest) error {
	if err := e.authorize(who, r); err != nil {
		return err
	}
	path := e.path(r)
	for _, op := range path {
		if err := e.validate(op); err != nil {
			return err
		}
	}
	for i, op := range path {
		p := op.GetRequestPut()
		if (p.GetIgnoreValue() || p.GetIgnoreLease()) && slices.ContainsFunc(path[:i], func(op *pb.RequestOp) bool { return changes(op, p.Key) }) {
			return rpctypes.ErrGRPCKeyNotFound
		}
	}
	return nil
}

// authorize checks both branches.
func (e *execution) authorize(who caller, r *pb.TxnRequest) (first error) {
	rules := e.points[e.at].rules
	if !rules.enabled {
		return nil
	}
	note := func(err error) {
		if first == nil {
			first = err
		}
	}
	for _, c := range r.Compare {
		note(rules.mayRead(who, span{c.Key, c.RangeEnd}))
	}
	for _, op := range slices.Concat(r.Success, r.Failure) {
		if q := op.GetRequestRange(); q != nil {
			note(rules.mayRead(who, span{q.Key, q.RangeEnd}))
		}
		if p := op.GetRequestPut(); p != nil {
			note(rules.mayWrite(who, span{key: p.Key}))
			note(e.mayEnd(who, p.Lease))
			if p.PrevKv {
				note(rules.mayRead(who, span{key: p.Key}))
			}
		}
		if d := op.GetRequestDeleteRange(); d != nil {
			note(rules.mayWrite(who, span{d.Key, d.RangeEnd}))
			if d.PrevKv {
				note(rules.mayRead(who, span{d.Key, d.RangeEnd}))
			}
		}
		if nested := op.GetRequestTxn(); nested != nil {
			note(e.authorize(who, nested))
		}
	}
	return first
}

// mayEnd checks that the caller may write all keys of a lease.
func (e *execution) mayEnd(who caller, lease int64) error {
	rules := e.points[e.at].rules
	if lease == 0 || rules.mayAdminister(who) == nil {
		return nil
	}
	for _, key := range e.attached(lease, e.base) {
		if err := rules.mayWrite(who, span{key: key}); err != nil {
			return err
		}
	}
	return nil
}

// branch evaluates the compares. Those of nested transactions see no changes either.
func (e *execution) branch(r *pb.TxnRequest) (ops []*pb.RequestOp, succeeded bool) {
	if slices.ContainsFunc(r.Compare, func(c *pb.Compare) bool { return !e.holds(c, e.base) }) {
		return r.Failure, false
	}
	return r.Success, true
}

// path returns the requests that are executed, without the transactions around them.
func (e *execution) path(r *pb.TxnRequest) (leaves []*pb.RequestOp) {
	ops, _ := e.branch(r)
	for _, op := range ops {
		if nested := op.GetRequestTxn(); nested != nil {
			leaves = append(leaves, e.path(nested)...)
		} else {
			leaves = append(leaves, op)
		}
	}
	return leaves
}

func (e *execution) validate(op *pb.RequestOp) error {
	q, p := op.GetRequestRange(), op.GetRequestPut()
	switch {
	case q.GetRevision() > e.base:
		return rpctypes.ErrGRPCFutureRev
	case q.GetRevision() != 0 && q.Revision < e.points[e.at].compacted:
		return rpctypes.ErrGRPCCompacted
	case p.GetLease() != 0 && e.grantAt(p.Lease, e.at) == nil:
		return rpctypes.ErrGRPCLeaseNotFound
	case (p.GetIgnoreValue() || p.GetIgnoreLease()) && e.get(p.Key, e.base) == nil:
		return rpctypes.ErrGRPCKeyNotFound
	}
	return nil
}

func (e *execution) run(r *pb.TxnRequest) *pb.TxnResponse {
	ops, succeeded := e.branch(r)
	out := &pb.TxnResponse{Header: new(pb.ResponseHeader), Succeeded: succeeded}
	for _, op := range ops {
		response := new(pb.ResponseOp)
		switch q := op.Request.(type) {
		case *pb.RequestOp_RequestRange:
			response.Response = &pb.ResponseOp_ResponseRange{ResponseRange: e.read(q.RequestRange, e.current)}
		case *pb.RequestOp_RequestPut:
			response.Response = &pb.ResponseOp_ResponsePut{ResponsePut: e.put(q.RequestPut)}
		case *pb.RequestOp_RequestDeleteRange:
			response.Response = &pb.ResponseOp_ResponseDeleteRange{ResponseDeleteRange: e.delete(q.RequestDeleteRange)}
		case *pb.RequestOp_RequestTxn:
			response.Response = &pb.ResponseOp_ResponseTxn{ResponseTxn: e.run(q.RequestTxn)}
		}
		out.Responses = append(out.Responses, response)
	}
	return out
}

func (e *execution) put(r *pb.PutRequest) *pb.PutResponse {
	old := e.get(r.Key, e.current)
	e.current = e.base + 1
	kv := &mvccpb.KeyValue{
		Key: r.Key, Value: r.Value, Lease: r.Lease, CreateRevision: e.current, ModRevision: e.current, Version: old.GetVersion() + 1,
	}
	if old != nil {
		kv.CreateRevision = old.CreateRevision
	}
	if r.IgnoreValue {
		kv.Value = old.Value
	}
	if r.IgnoreLease {
		kv.Lease = old.Lease
	}
	e.store(kv)
	out := &pb.PutResponse{Header: &pb.ResponseHeader{Revision: e.current}}
	if r.PrevKv {
		out.PrevKv = old
	}
	return out
}

func (e *execution) delete(r *pb.DeleteRangeRequest) *pb.DeleteRangeResponse {
	old := e.list(span{r.Key, r.RangeEnd}, e.current)
	for _, kv := range old {
		e.current = e.base + 1
		e.store(&mvccpb.KeyValue{Key: kv.Key, ModRevision: e.current})
	}
	out := &pb.DeleteRangeResponse{Header: &pb.ResponseHeader{Revision: e.current}, Deleted: int64(len(old))}
	if r.PrevKv {
		out.PrevKvs = old
	}
	return out
}

// changes reports whether a request puts or deletes the key.
func changes(op *pb.RequestOp, key []byte) bool {
	p, d := op.GetRequestPut(), op.GetRequestDeleteRange()
	return p != nil && span{key: p.Key}.contains(key) || d != nil && span{d.Key, d.RangeEnd}.contains(key)
}

// leaves returns the requests of all branches.
func leaves(r *pb.TxnRequest) (all []*pb.RequestOp) {
	for _, op := range slices.Concat(r.Success, r.Failure) {
		if nested := op.GetRequestTxn(); nested != nil {
			all = append(all, leaves(nested)...)
		} else {
			all = append(all, op)
		}
	}
	return all
}

// overlap reports whether one of the requests puts a key that another one changes.
func overlap(ops []*pb.RequestOp) bool {
	return slices.ContainsFunc(ops, func(put *pb.RequestOp) bool {
		return put.GetRequestPut() != nil && slices.ContainsFunc(ops, func(op *pb.RequestOp) bool {
			return op != put && changes(op, put.GetRequestPut().Key)
		})
	})
}

func rangeOp(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}

func putOp(r *pb.PutRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func deleteOp(r *pb.DeleteRangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
}

func txnOp(r *pb.TxnRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: r}}
}

func txnOf(ops ...*pb.RequestOp) *pb.TxnRequest { return &pb.TxnRequest{Success: ops} }
