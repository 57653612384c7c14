// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/recipe"
)

// The cluster stores no owner of a lease, so the proxy chooses IDs that name the namespace:
//
//	0 │ 40 random bits │ 23 bits of SHA-256(random bits, namespace)
//
// Every agent recognizes such a tagged ID, also after a restart. The layout must not
// change. The tag is no secret: a tenant cannot change the ID of another's lease.
//
// An untagged ID was chosen by a client, a member or an older agent. Its lease is the
// tenant's if it has no keys of others, and either has keys of the tenant or is remembered
// as the tenant's.
//
// In requests, the ID of any other lease is replaced by one that does not exist. The member
// then responds as it does for an expired lease.
const (
	leaseTagBits    = 23
	leaseRandomBits = 40

	// maxRememberedLeases limits the untagged leases of a namespace that the proxy remembers.
	maxRememberedLeases = 10_000
	// leaseCheckInterval is how long an untagged lease is used before its keys are read again.
	leaseCheckInterval = time.Second
)

var errChosenLeases = status.Errorf(codes.ResourceExhausted, "cleat: this namespace has %d leases with IDs that clients chose: grant leases with ID 0", maxRememberedLeases)

func (n namespace) leaseID(random int64) int64 {
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, uint64(random)), n...))
	return random<<leaseTagBits | int64(binary.BigEndian.Uint32(sum[:])>>(32-leaseTagBits))
}

func (n namespace) isTagged(lease int64) bool {
	return lease > 0 && n.leaseID(lease>>leaseTagBits) == lease
}

// tenantLeases decides which leases a tenant may use. Methods may be called concurrently.
type tenantLeases struct {
	proxy  *Proxy
	absent int64 // the ID of no lease; clients never see it

	mu         sync.Mutex
	remembered map[int64]rememberedLease // under mu
}

type rememberedLease struct {
	ttl     time.Duration // as granted
	expiry  time.Time     // after it, the ID may be another's
	checked time.Time
}

func newTenantLeases(p *Proxy) *tenantLeases {
	return &tenantLeases{proxy: p, absent: -1 - rand.Int64(), remembered: map[int64]rememberedLease{}}
}

// guard replaces the IDs in a request that are not the tenant's.
func (t *tenantLeases) guard(ctx context.Context, request proto.Message) error {
	switch r := request.(type) {
	case *pb.LeaseGrantRequest:
		return t.prepareGrant(r)
	case *pb.LeaseRevokeRequest:
		return t.prepareRevocation(ctx, r)
	}
	replacements := map[int64]int64{0: 0}
	for _, id := range leasesOf(nil, request) {
		if _, known := replacements[*id]; !known {
			own, err := t.owns(ctx, *id)
			if err != nil {
				return err
			}
			replacements[*id] = *id
			if !own {
				replacements[*id] = t.absent
			}
		}
		*id = replacements[*id]
	}
	if r, ok := request.(*pb.LeaseKeepAliveRequest); ok {
		t.extend(r.ID)
	}
	return nil
}

// leasesOf appends the leases that a request renews, inspects or attaches keys to.
func leasesOf(ids []*int64, request proto.Message) []*int64 {
	switch r := request.(type) {
	case *pb.PutRequest:
		return append(ids, &r.Lease)
	case *pb.TxnRequest:
		for _, op := range slices.Concat(r.Success, r.Failure) {
			ids = leasesOf(ids, requestOf(op))
		}
	case *pb.LeaseKeepAliveRequest:
		return append(ids, &r.ID)
	case *pb.LeaseTimeToLiveRequest:
		return append(ids, &r.ID)
	case *recipe.LockRequest:
		return append(ids, &r.Lease)
	case *recipe.CampaignRequest:
		return append(ids, &r.Lease)
	case *recipe.ProclaimRequest:
		if r.Leader != nil {
			return append(ids, &r.Leader.Lease)
		}
	}
	return ids
}

func (t *tenantLeases) prepareGrant(r *pb.LeaseGrantRequest) error {
	if r.ID == 0 {
		r.ID = t.proxy.namespace.leaseID(1 + rand.Int64N(1<<leaseRandomBits-1))
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.hasRoomLocked() {
		return errChosenLeases
	}
	return nil
}

// prepareRevocation also refuses the tenant's own lease if others have attached keys to it.
func (t *tenantLeases) prepareRevocation(ctx context.Context, r *pb.LeaseRevokeRequest) error {
	lease, err := t.inspect(ctx, r.ID)
	switch {
	case err != nil:
		return err
	case t.hasOtherKeys(lease):
		return t.proxy.namespace.refuse("a lease with other keys")
	case !t.proxy.namespace.isTagged(r.ID) && !t.adopt(lease):
		r.ID = t.absent
	}
	return nil
}

func (t *tenantLeases) owns(ctx context.Context, id int64) (bool, error) {
	if t.proxy.namespace.isTagged(id) {
		return true, nil
	}
	known, isKnown := t.lookUp(id)
	if isKnown && time.Since(known.checked) < leaseCheckInterval {
		return true, nil
	}
	if isKnown { // a member that hangs must not delay the renewal that reports it
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, leaseCheckInterval)
		defer cancel()
	}
	lease, err := t.inspect(ctx, id)
	switch {
	case err == nil:
		return t.adopt(lease), nil
	case isKnown:
		return true, nil
	case errors.Is(err, rpctypes.ErrGRPCPermissionDenied): // it has keys that the user may not read
		return false, nil
	}
	return false, err
}

func (t *tenantLeases) inspect(ctx context.Context, id int64) (*pb.LeaseTimeToLiveResponse, error) {
	return pb.NewLeaseClient(t.proxy.conn).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: id, Keys: true}, callOptions...)
}

func (t *tenantLeases) hasOtherKeys(lease *pb.LeaseTimeToLiveResponse) bool {
	return slices.ContainsFunc(lease.Keys, func(key []byte) bool { return !t.proxy.namespace.has(key) })
}

// adopt reports whether an untagged lease is the tenant's, and remembers that.
func (t *tenantLeases) adopt(lease *pb.LeaseTimeToLiveResponse) bool {
	known, isKnown := t.lookUp(lease.ID)
	ttl := time.Duration(lease.GrantedTTL) * time.Second
	if ttl == 0 || t.hasOtherKeys(lease) || len(lease.Keys) == 0 && (!isKnown || known.ttl != ttl) {
		t.forget(lease.ID)
		return false
	}
	t.remember(lease.ID, lease.GrantedTTL, lease.TTL+1) // the member rounds down
	return true
}

func (t *tenantLeases) lookUp(id int64) (rememberedLease, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.remembered[id]
	return l, time.Now().Before(l.expiry)
}

// remember records a lease of the tenant. granted and remaining are in seconds.
func (t *tenantLeases) remember(id, granted, remaining int64) {
	if t.proxy.namespace.isTagged(id) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, known := t.remembered[id]; known || t.hasRoomLocked() {
		now := time.Now()
		t.remembered[id] = rememberedLease{time.Duration(granted) * time.Second, now.Add(time.Duration(remaining) * time.Second), now}
	}
}

// extend is called before a renewal.
func (t *tenantLeases) extend(id int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if l, known := t.remembered[id]; known {
		l.expiry = time.Now().Add(l.ttl)
		t.remembered[id] = l
	}
}

func (t *tenantLeases) forget(id int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.remembered, id)
}

func (t *tenantLeases) hasRoomLocked() bool {
	if len(t.remembered) >= maxRememberedLeases {
		now := time.Now()
		maps.DeleteFunc(t.remembered, func(_ int64, l rememberedLease) bool { return !now.Before(l.expiry) })
	}
	return len(t.remembered) < maxRememberedLeases
}
