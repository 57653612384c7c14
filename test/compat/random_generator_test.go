// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// A small number of keys and leases makes operations affect each other. With more
// than eleven keys the order of equal ones is undefined in etcd, whose sort is not
// stable.
var keys = []string{"a", "a\x00", "aa", "ab", "b", "b/", "b/1", "c", "d", "\x00", "\xff\xff"}

const leases = 4

// generator generates requests, most of them valid, that suit the current state of
// the servers.
type generator struct {
	*rand.Rand
	*comparison
}

// requestKind is a kind of request with its relative frequency.
type requestKind struct {
	weight int
	make   func(g *generator) proto.Message
}

var requestKinds = []requestKind{
	{30, func(g *generator) proto.Message { return g.put() }},
	{18, func(g *generator) proto.Message { return g.get() }},
	{2, func(g *generator) proto.Message { return g.rangeStream() }},
	{8, func(g *generator) proto.Message { return g.delete() }},
	{25, func(g *generator) proto.Message { return g.txn(maxDepth) }},
	{1, func(g *generator) proto.Message {
		return &pb.CompactionRequest{Revision: g.nearbyRevision() + 3, Physical: g.oneIn(2)}
	}},
	{1, func(g *generator) proto.Message { return g.hash() }},
	{1, func(g *generator) proto.Message { return g.watcher() }},
	{3, func(g *generator) proto.Message { return &pb.LeaseGrantRequest{ID: g.lease(), TTL: 100_000} }},
	{2, func(g *generator) proto.Message { return &pb.LeaseRevokeRequest{ID: g.lease()} }},
	{1, func(g *generator) proto.Message {
		return &pb.LeaseTimeToLiveRequest{ID: g.lease(), Keys: g.oneIn(2)}
	}},
	{1, func(g *generator) proto.Message { return &pb.LeaseKeepAliveRequest{ID: g.lease()} }},
	{1, func(g *generator) proto.Message { return &pb.LeaseLeasesRequest{} }},
	{8, func(g *generator) proto.Message { return g.authRequest() }},
	{4, func(g *generator) proto.Message { return g.lockOrCampaign() }},
	{3, func(g *generator) proto.Message { return g.lockOrElection() }},
}

// next sends one random request to both servers.
func (g *generator) next(t testing.TB) {
	t.Helper()
	g.user = pick(g, requestUsers)
	total := 0
	for _, c := range requestKinds {
		total += c.weight
	}
	n := g.IntN(total)
	for _, c := range requestKinds {
		n -= c.weight
		if n >= 0 {
			continue
		}
		if r := c.make(g); mayWait(r) {
			g.sendLockOrCampaign(t, r)
		} else {
			g.send(t, r)
		}
		return
	}
}

func (g *generator) oneIn(of int) bool { return g.IntN(of) == 0 }

func (g *generator) key() []byte {
	if g.oneIn(100) {
		return nil
	}
	return []byte(keys[g.IntN(len(keys))])
}

// keyRange returns one key, a range, everything from a key on, or an invalid range.
func (g *generator) keyRange() (key, end []byte) {
	switch g.IntN(6) {
	case 0, 1:
		return g.ordered(g.key(), g.key())
	case 2:
		return g.key(), []byte{0}
	}
	return g.key(), nil
}

// lease returns the ID of a lease, which may not exist.
func (g *generator) lease() int64 { return int64(g.IntN(leases) + 1) }

// nearbyRevision returns a revision that can be read, or nearly.
func (g *generator) nearbyRevision() int64 {
	return g.compacted - 2 + g.Int64N(g.revision-g.compacted+5)
}

// ordered swaps the ends of an inverted range while authentication is enabled:
// whether etcd permits it depends on the shape of its interval tree.
func (g *generator) ordered(key, end []byte) (from, to []byte) {
	if g.authEnabled && len(end) > 0 && bytes.Compare(key, end) >= 0 {
		return end, append(key[:len(key):len(key)], 0)
	}
	return key, end
}

// hash never uses the compacted revision, for which etcd returns another hash (see
// exceptions).
func (g *generator) hash() *pb.HashKVRequest {
	if r := g.nearbyRevision(); r > g.compacted {
		return &pb.HashKVRequest{Revision: r}
	}
	return &pb.HashKVRequest{Revision: g.revision + 1}
}

func (g *generator) watcher() *pb.WatchCreateRequest {
	r := &pb.WatchCreateRequest{WatchId: int64(g.IntN(2)), PrevKv: g.oneIn(2), Fragment: g.oneIn(2)}
	r.Key, r.RangeEnd = g.keyRange()
	if g.oneIn(2) {
		r.StartRevision = g.nearbyRevision()
	}
	return r
}

// rangeStream never sorts by anything but the key without an order: etcd sorts each
// chunk separately.
func (g *generator) rangeStream() streamRequest {
	r := g.get()
	if r.SortOrder == pb.RangeRequest_NONE {
		r.SortTarget = pb.RangeRequest_KEY
	}
	return streamRequest{r}
}

func (g *generator) put() *pb.PutRequest {
	r := &pb.PutRequest{Key: g.key(), PrevKv: g.oneIn(3), IgnoreValue: g.oneIn(15), IgnoreLease: g.oneIn(15)}
	if !r.IgnoreValue || g.oneIn(20) {
		r.Value = fmt.Appendf(nil, "%d", g.IntN(30))
	}
	if g.oneIn(4) {
		r.Lease = g.lease()
	}
	return r
}

func (g *generator) delete() *pb.DeleteRangeRequest {
	r := &pb.DeleteRangeRequest{PrevKv: g.oneIn(2)}
	r.Key = g.key()
	if g.oneIn(4) {
		r.Key, r.RangeEnd = g.keyRange()
	}
	return r
}

func (g *generator) get() *pb.RangeRequest {
	r := &pb.RangeRequest{Serializable: g.oneIn(4), KeysOnly: g.oneIn(6), CountOnly: g.oneIn(8)}
	r.Key, r.RangeEnd = g.keyRange()
	if g.oneIn(2) {
		r.Revision = g.nearbyRevision()
	}
	if g.oneIn(3) {
		r.Limit = int64(g.IntN(8) - 1)
	}
	if g.oneIn(3) {
		r.SortOrder, r.SortTarget = pb.RangeRequest_SortOrder(g.IntN(3)), pb.RangeRequest_SortTarget(g.IntN(5))
		if string(r.RangeEnd) == "\x00" {
			r.RangeEnd = []byte(lockName) // without the keys of locks there are few enough for a defined order
		}
	}
	for _, bound := range []*int64{&r.MinModRevision, &r.MaxModRevision, &r.MinCreateRevision, &r.MaxCreateRevision} {
		if g.oneIn(10) {
			*bound = g.nearbyRevision()
		}
	}
	return r
}

// maxDepth is how deep transactions are nested.
const maxDepth = 2

// txn returns a transaction with others in it, up to a depth.
func (g *generator) txn(depth int) *pb.TxnRequest {
	r := &pb.TxnRequest{}
	for range g.IntN(3) {
		r.Compare = append(r.Compare, g.txnCompare())
	}
	for range g.IntN(4) {
		r.Success = append(r.Success, g.op(depth))
	}
	for range g.IntN(3) {
		r.Failure = append(r.Failure, g.op(depth))
	}
	return r
}

func (g *generator) op(depth int) *pb.RequestOp {
	switch n := g.IntN(10); {
	case n < 4:
		return op(g.putAt(depth))
	case n < 6:
		return op(g.deleteAt(depth))
	case n < 8 || depth == 0:
		r := g.get()
		if g.oneIn(2) {
			r.Revision = 0 // most read the current revision, or few transactions would succeed
		}
		return op(r)
	}
	return op(g.txn(depth - 1))
}

// Nested operations never delete a key that another one puts, and transactions have
// no open ranges: etcd's check for duplicate keys misses these cases.

func (g *generator) putAt(depth int) *pb.PutRequest {
	r := g.put()
	if depth < maxDepth {
		r.Key = []byte(keys[nestedDeletes+g.IntN(len(keys)-nestedDeletes)])
	}
	return r
}

func (g *generator) deleteAt(depth int) *pb.DeleteRangeRequest {
	r := g.delete()
	if string(r.RangeEnd) == "\x00" {
		r.RangeEnd = nil
	}
	if depth < maxDepth {
		r.Key = []byte(keys[g.IntN(nestedDeletes)])
		if r.RangeEnd != nil {
			r.Key, r.RangeEnd = g.ordered(r.Key, []byte(keys[g.IntN(nestedDeletes)]))
		}
	}
	return r
}

// nestedDeletes is the number of keys that nested operations delete. They put the
// others.
const nestedDeletes = 4

func (g *generator) txnCompare() *pb.Compare {
	target, result := pb.Compare_CompareTarget(g.IntN(5)), pb.Compare_CompareResult(g.IntN(4))
	n := int64(g.IntN(5))
	if target == pb.Compare_CREATE || target == pb.Compare_MOD {
		n = g.nearbyRevision()
	}
	c := comparing("", "", target, result, n)
	c.Key = g.key()
	if g.oneIn(4) {
		c.Key, c.RangeEnd = g.keyRange()
	}
	return c
}

// With few users and roles, permissions often change between two requests of a user.
// A request without a token is from alice, the user of the certificate.
var (
	users        = []string{"alice", "alice", "bob", "bob", "root"}
	roles        = []string{"first", "first", "second", "second", "root"}
	passwords    = []string{"one", "two"}
	requestUsers = []string{"root", "root", "root", "alice", "bob", ""}
)

// permissions are the key ranges that roles get. Each begins with another key: of two
// that begin with the same one, etcd keeps a permission that is granted twice.
var permissions = [][2]string{{"a", "b"}, {"aa", ""}, {"b", "\x00"}, {"c", "e"}, {"\x00", "\x00"}, {"d", ""}, {"", ""}, {lockName, "\x00"}, {"e", "c"}}

func pick[T any](g *generator, of []T) T { return of[g.IntN(len(of))] }

func (g *generator) userName() string {
	if g.oneIn(40) {
		return ""
	}
	return pick(g, users)
}

func (g *generator) roleName() string {
	if g.oneIn(40) {
		return ""
	}
	return pick(g, roles)
}

// password returns a random password, but always the same for root, who must be able
// to log in.
func (g *generator) password(user string) string {
	if user == "root" {
		return user
	}
	return pick(g, passwords)
}

// authRequest returns a request about users and roles. While authentication is
// disabled, it is often one that helps to enable it.
func (g *generator) authRequest() proto.Message {
	if !g.authEnabled && g.oneIn(8) {
		return pick(g, []proto.Message{
			&pb.AuthUserAddRequest{Name: "root", Password: "root"}, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthEnableRequest{},
		})
	}
	switch n := g.IntN(30); {
	case n < 4:
		name := g.userName()
		return &pb.AuthenticateRequest{Name: name, Password: g.password(name)}
	case n < 12:
		return g.userRequest()
	case n < 22:
		return g.roleRequest()
	case n < 28:
		return g.readAuth()
	case n == 28:
		return &pb.AuthEnableRequest{}
	}
	return &pb.AuthDisableRequest{}
}

func (g *generator) userRequest() proto.Message {
	name := g.userName()
	switch g.IntN(9) {
	case 0, 1:
		r := &pb.AuthUserAddRequest{Name: name, Password: g.password(name)}
		if name != "root" && g.oneIn(8) {
			r.Options = &authpb.UserAddOptions{NoPassword: true}
		}
		return r
	case 2:
		return &pb.AuthUserDeleteRequest{Name: name}
	case 3:
		return &pb.AuthUserChangePasswordRequest{Name: name, Password: g.password(name)}
	case 4:
		return &pb.AuthUserRevokeRoleRequest{Name: name, Role: g.roleName()}
	}
	return &pb.AuthUserGrantRoleRequest{User: name, Role: g.roleName()}
}

func (g *generator) roleRequest() proto.Message {
	window := pick(g, permissions)
	switch g.IntN(10) {
	case 0, 1:
		return &pb.AuthRoleAddRequest{Name: g.roleName()}
	case 2:
		return &pb.AuthRoleDeleteRequest{Role: g.roleName()}
	case 3, 4:
		return &pb.AuthRoleRevokePermissionRequest{Role: g.roleName(), Key: []byte(window[0]), RangeEnd: []byte(window[1])}
	}
	return grantPermission(g.roleName(), window[0], window[1], authpb.Permission_Type(g.IntN(4)))
}

func (g *generator) readAuth() proto.Message {
	return pick(g, []proto.Message{
		&pb.AuthStatusRequest{}, &pb.AuthUserListRequest{}, &pb.AuthRoleListRequest{}, &pb.AuthUserGetRequest{Name: g.userName()}, &pb.AuthRoleGetRequest{Role: g.roleName()},
	})
}

// The keys of the lock and the election sort after all others, so only open ranges
// include them.
const (
	lockName     = "\xff\xff/lock"
	electionName = "\xff\xff/race"
)

func (g *generator) lockOrCampaign() proto.Message {
	if g.oneIn(2) {
		return &recipe.LockRequest{Name: []byte(lockName), Lease: g.lease()}
	}
	return &recipe.CampaignRequest{Name: []byte(electionName), Lease: g.lease(), Value: g.value()}
}

func (g *generator) value() []byte { return fmt.Appendf(nil, "%d", g.IntN(30)) }

// lockOrElection returns a request that never waits.
func (g *generator) lockOrElection() proto.Message {
	var leader *recipe.LeaderKey
	if n := len(g.leaders); n > 0 && !g.oneIn(20) {
		leader = g.leaders[g.IntN(n)]
	}
	switch g.IntN(6) {
	case 0:
		return &recipe.LeaderRequest{Name: []byte(electionName)}
	case 1, 2:
		return &recipe.ProclaimRequest{Leader: leader, Value: g.value()}
	case 3:
		return &recipe.ResignRequest{Leader: leader}
	}
	return &recipe.UnlockRequest{Key: fmt.Appendf(nil, "%s/%x", lockName, g.lease())}
}

// mayWait reports whether a request may wait for other clients.
func mayWait(r proto.Message) bool {
	switch r.(type) {
	case *recipe.LockRequest, *recipe.CampaignRequest:
		return true
	}
	return false
}

// sendLockOrCampaign sends a lock or campaign request. If another client is first, it waits on
// both servers until the others' keys are deleted.
func (g *generator) sendLockOrCampaign(t testing.TB, r proto.Message) {
	t.Helper()
	name, lease := lockName, int64(0)
	switch r := r.(type) {
	case *recipe.LockRequest:
		lease = r.Lease
	case *recipe.CampaignRequest:
		name, lease = electionName, r.Lease
	}
	actor := g.user
	g.useRoot(t)
	before := g.send(t, &pb.RangeRequest{
		Key: []byte(name + "/"), RangeEnd: []byte(name + "0"), SortTarget: pb.RangeRequest_CREATE, SortOrder: pb.RangeRequest_ASCEND,
	}).(*pb.RangeResponse).Kvs
	alive := g.send(t, &pb.LeaseTimeToLiveRequest{ID: lease}).(*pb.LeaseTimeToLiveResponse).TTL > 0
	g.user = actor
	own := fmt.Sprintf("%s/%x", name, lease)
	switch {
	case len(before) == 0 || string(before[0].Key) == own || !alive:
		g.send(t, r)
	case !g.authEnabled: // otherwise the user may lack the permission to wait
		g.sendBehindOthers(t, r, before, own)
	}
}

// sendBehindOthers sends a request that has to wait. A waiting lock may lose its key;
// a campaign may not, because etcd would elect it all the same (docs/reference/etcd-differences.md).
func (g *generator) sendBehindOthers(t testing.TB, r proto.Message, before []*mvccpb.KeyValue, own string) {
	t.Helper()
	_, campaigns := r.(*recipe.CampaignRequest)
	if campaigns && slices.ContainsFunc(before, func(kv *mvccpb.KeyValue) bool { return string(kv.Key) == own }) {
		return
	}
	g.waited++
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	finish := g.start(ctx, r)
	g.revision++
	g.compareEvents(t) // until its key exists, the request may not be behind the others
	if !campaigns && g.oneIn(5) {
		g.send(t, del(own, ""))
	}
	for _, kv := range before {
		if g.oneIn(2) {
			g.send(t, del(string(kv.Key), ""))
		} else {
			g.send(t, &pb.LeaseRevokeRequest{ID: kv.Lease})
		}
	}
	want, got := finish()
	g.compare(t, r, want, got)
}
