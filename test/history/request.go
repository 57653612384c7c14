// SPDX-License-Identifier: Apache-2.0

package history

import (
	"context"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Request is a transaction, or a single step that is sent as a plain request.
type Request struct {
	If           []Condition
	Then, Else   []Step
	single       bool
	Serializable bool // only for a Single get
}

// Condition compares the value of a key, or one of its numbers.
type Condition struct {
	Key    string
	Target pb.Compare_CompareTarget // VALUE, CREATE, MOD or VERSION
	Value  string
	Number int64
}

// Verb is what a step does.
type Verb string

const (
	Put    Verb = "put"
	Get    Verb = "get"
	Delete Verb = "del"
)

// Step is an operation on one key, or on all keys with a prefix.
type Step struct {
	Verb   Verb
	Key    string
	Prefix bool
	Value  string
	Lease  int64
	Limit  int64
	Prev   bool // return the previous value of a put or delete
}

// response is what a member has returned, in comparable form.
type response struct {
	cluster   uint64
	revision  int64
	succeeded bool
	changed   bool // the response reports a change
	results   []result
}

// result is the response to a step. Its values are shortened.
type result struct {
	count int64              // of the keys that were found, deleted or replaced
	more  bool               // a limit left some out
	kvs   []*mvccpb.KeyValue // that were found, or their state before the change
}

// Single returns a request that is not a transaction.
func Single(s Step) Request { return Request{Then: []Step{s}, single: true} }

// do sends the request.
func (r Request) do(ctx context.Context, c *clientv3.Client) (response, error) {
	if r.single {
		return r.Then[0].do(ctx, c, r.Serializable)
	}
	var ifs []clientv3.Cmp
	for _, i := range r.If {
		ifs = append(ifs, i.compare())
	}
	got, err := c.Txn(ctx).If(ifs...).Then(ops(r.Then)...).Else(ops(r.Else)...).Commit()
	if err != nil {
		return response{}, err
	}
	a := newResponse(got.Header)
	a.succeeded = got.Succeeded
	for _, one := range got.Responses {
		switch {
		case one.GetResponsePut() != nil:
			a.add(putResult(one.GetResponsePut().PrevKv), true)
		case one.GetResponseRange() != nil:
			a.add(getResult(one.GetResponseRange()), false)
		case one.GetResponseDeleteRange() != nil:
			d := one.GetResponseDeleteRange()
			a.add(deleteResult(d), d.Deleted > 0)
		}
	}
	return a, nil
}

func (s Step) do(ctx context.Context, c *clientv3.Client, serializable bool) (response, error) {
	op := s.op()
	if serializable {
		op = clientv3.OpGet(s.Key, append(s.options(), clientv3.WithSerializable())...)
	}
	got, err := c.Do(ctx, op)
	if err != nil {
		return response{}, err
	}
	switch s.Verb {
	case Put:
		a := newResponse(got.Put().Header)
		a.add(putResult(got.Put().PrevKv), true)
		return a, nil
	case Get:
		a := newResponse(got.Get().Header)
		a.add(getResult((*pb.RangeResponse)(got.Get())), false)
		return a, nil
	default:
		a := newResponse(got.Del().Header)
		a.add(deleteResult((*pb.DeleteRangeResponse)(got.Del())), got.Del().Deleted > 0)
		return a, nil
	}
}

func newResponse(h *pb.ResponseHeader) response {
	return response{cluster: h.ClusterId, revision: h.Revision, succeeded: true}
}

func (a *response) add(r result, changed bool) {
	a.results = append(a.results, r)
	a.changed = a.changed || changed
}

func putResult(prev *mvccpb.KeyValue) result {
	if prev == nil {
		return result{}
	}
	shortenAll(prev)
	return result{count: 1, kvs: []*mvccpb.KeyValue{prev}}
}

func getResult(r *pb.RangeResponse) result {
	shortenAll(r.Kvs...)
	return result{count: r.Count, more: r.More, kvs: r.Kvs}
}

func deleteResult(r *pb.DeleteRangeResponse) result {
	shortenAll(r.PrevKvs...)
	return result{count: r.Deleted, kvs: r.PrevKvs}
}

// value returns the value of a single key, or absent.
func (r result) value() string {
	if len(r.kvs) == 0 {
		return absent
	}
	return string(r.kvs[0].Value)
}

func (r result) equal(o result) bool {
	return r.count == o.count && r.more == o.more && slices.EqualFunc(r.kvs, o.kvs, equalKV)
}

func ops(steps []Step) (all []clientv3.Op) {
	for _, s := range steps {
		all = append(all, s.op())
	}
	return all
}

func (s Step) op() clientv3.Op {
	switch s.Verb {
	case Put:
		return clientv3.OpPut(s.Key, s.Value, s.options()...)
	case Get:
		return clientv3.OpGet(s.Key, s.options()...)
	default:
		return clientv3.OpDelete(s.Key, s.options()...)
	}
}

func (s Step) options() (all []clientv3.OpOption) {
	if s.Prefix {
		all = append(all, clientv3.WithPrefix())
	}
	if s.Lease != 0 {
		all = append(all, clientv3.WithLease(clientv3.LeaseID(s.Lease)))
	}
	if s.Limit != 0 {
		all = append(all, clientv3.WithLimit(s.Limit))
	}
	if s.Prev {
		all = append(all, clientv3.WithPrevKV())
	}
	return all
}

func (i Condition) compare() clientv3.Cmp {
	switch i.Target {
	case pb.Compare_CREATE:
		return clientv3.Compare(clientv3.CreateRevision(i.Key), "=", i.Number)
	case pb.Compare_MOD:
		return clientv3.Compare(clientv3.ModRevision(i.Key), "=", i.Number)
	case pb.Compare_VERSION:
		return clientv3.Compare(clientv3.Version(i.Key), "=", i.Number)
	default:
		return clientv3.Compare(clientv3.Value(i.Key), "=", i.Value)
	}
}

func (r Request) branch(succeeded bool) []Step {
	if succeeded {
		return r.Then
	}
	return r.Else
}

func (r Request) writes() bool {
	return slices.ContainsFunc(slices.Concat(r.Then, r.Else), func(s Step) bool { return s.Verb != Get })
}

// shortened returns the request with shortened values.
func (r Request) shortened() Request {
	r.If, r.Then, r.Else = slices.Clone(r.If), slices.Clone(r.Then), slices.Clone(r.Else)
	for i := range r.If {
		r.If[i].Value = shorten(r.If[i].Value)
	}
	for _, steps := range [][]Step{r.Then, r.Else} {
		for i := range steps {
			steps[i].Value = shorten(steps[i].Value)
		}
	}
	return r
}
