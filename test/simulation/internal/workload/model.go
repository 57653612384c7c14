// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"math"
	"slices"
	"sort"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
)

// maxTTL is etcd's limit for a lease, in seconds.
const maxTTL = 9_000_000_000

// point is the state after a command.
type point struct {
	revision, compacted int64
	rules               *rules
}

// grant is one life of a lease ID.
type grant struct {
	id, ttl     int64
	index       uint64 // of its log entry
	first, last int    // the points at which it exists

	renewed   time.Duration // its TTL began at this time or later
	gaps      []gap         // between its renewals
	expired   time.Duration // when its expiry was applied; 0: it was not
	remaining int64         // seconds, at its last checkpoint; 0: it has none
	age       int           // seconds in which its leader has worked and nobody renewed it
}

// gap is the longest that a lease may have gone without a renewal, up to a time.
type gap struct{ until, length time.Duration }

// longestGap returns the most that a lease can have spent of its TTL at any time between two.
func (g *grant) longestGap(from, now time.Duration) time.Duration {
	longest := now - g.renewed
	for _, gap := range g.gaps {
		if gap.until >= from {
			longest = max(longest, gap.length)
		}
	}
	return longest
}

// model is the replicated state at all points.
type model struct {
	keyspace
	points []point
	grants map[int64][]*grant
	leases []*grant // those that exist now
}

func newModel() *model {
	first := &rules{revision: 1, users: map[string]user{}, roles: map[string][]*authpb.Permission{}}
	return &model{changes: make([]change, 2), points: []point{{1, -1, first}}, grants: map[int64][]*grant{}}
}

func (m *model) newest() int { return len(m.points) - 1 }
func (m *model) now() point  { return m.points[m.newest()] }

// pointOf returns the first point that has reached a revision.
func (m *model) pointOf(revision int64) int {
	return sort.Search(len(m.points), func(i int) bool { return m.points[i].revision >= revision })
}

// since reports whether something holds at a point from first on.
func (m *model) since(first int, holds func(at int) bool) bool {
	for at := m.newest(); at >= first; at-- {
		if holds(at) {
			return true
		}
	}
	return false
}

// rulesSince is since for what depends only on the rules.
func (m *model) rulesSince(first int, holds func(*rules) bool) bool {
	var last *rules
	return m.since(first, func(at int) bool {
		changed := m.points[at].rules != last
		last = m.points[at].rules
		return changed && holds(last)
	})
}

func (m *model) grantAt(id int64, at int) *grant {
	for _, g := range m.grants[id] {
		if g.first <= at && at <= g.last {
			return g
		}
	}
	return nil
}

// execute applies a request of a log entry, and adds a point. The response is nil if it
// has only a header.
func (m *model) execute(who caller, request proto.Message, index uint64) (response proto.Message, err error) {
	e, next := m.begin(m.newest()), m.now()
	defer func() { m.addPoint(next, change{user: who.name, issuer: who.issuer}) }()
	switch r := request.(type) {
	case *pb.PutRequest:
		out, err := e.txn(who, txnOf(putOp(r)))
		if err != nil {
			return nil, err
		}
		return out.Responses[0].GetResponsePut(), nil
	case *pb.DeleteRangeRequest:
		out, err := e.txn(who, txnOf(deleteOp(r)))
		if err != nil {
			return nil, err
		}
		return out.Responses[0].GetResponseDeleteRange(), nil
	case *pb.TxnRequest:
		return e.txn(who, r)
	case *pb.LeaseGrantRequest:
		return &pb.LeaseGrantResponse{ID: r.ID, TTL: r.TTL}, m.grant(r, index)
	case *pb.LeaseRevokeRequest:
		if err := e.mayEnd(who, r.ID); err != nil {
			return nil, err
		}
		return nil, m.revoke(r.ID)
	}
	if err := next.rules.mayAdminister(who); err != nil {
		return nil, err
	}
	r, compacts := request.(*pb.CompactionRequest)
	switch {
	case !compacts:
		next.rules, err = next.rules.change(request)
	case r.Revision <= next.compacted:
		err = rpctypes.ErrGRPCCompacted
	case r.Revision > next.revision:
		err = rpctypes.ErrGRPCFutureRev
	default:
		next.compacted = r.Revision
	}
	return nil, err
}

// addPoint ends a command. origin says who made its revision, if it has one.
func (m *model) addPoint(p point, origin change) {
	if p.revision < m.revision() {
		p.revision++
		origin.kvs = m.changes[p.revision].kvs
		m.changes[p.revision] = origin
	}
	m.points = append(m.points, p)
}

func (m *model) grant(r *pb.LeaseGrantRequest, index uint64) error {
	if r.TTL > maxTTL {
		return rpctypes.ErrGRPCLeaseTTLTooLarge
	}
	if m.grantAt(r.ID, m.newest()) != nil {
		return rpctypes.ErrGRPCLeaseExist
	}
	g := &grant{id: r.ID, ttl: r.TTL, index: index, first: m.newest() + 1, last: math.MaxInt}
	m.grants[r.ID], m.leases = append(m.grants[r.ID], g), append(m.leases, g)
	return nil
}

func (m *model) revoke(id int64) error {
	g, e := m.grantAt(id, m.newest()), m.begin(m.newest())
	if g == nil {
		return rpctypes.ErrGRPCLeaseNotFound
	}
	for _, key := range m.attached(id, e.base) {
		e.delete(&pb.DeleteRangeRequest{Key: key})
	}
	g.last, m.leases = m.newest(), slices.DeleteFunc(m.leases, func(other *grant) bool { return other == g })
	return nil
}
