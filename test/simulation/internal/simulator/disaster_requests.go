// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
)

// The operator's own requests give a disaster something to lose.

// request repeats a request until it succeeds, at any member that may run.
func (a *aftermath) request(what string, try func(context.Context, *machine) error) {
	a.insist(ruleProcedure, what, func(ctx context.Context) error {
		up := slices.DeleteFunc(a.members(), func(m *machine) bool { return m.holds > 0 || m.clusterID() != a.current.id })
		if len(up) == 0 {
			return errors.New("all members are down")
		}
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		return try(ctx, pick(a.dice, up...))
	})
}

// grant returns a lease that outlasts the run.
func (a *aftermath) grant() (lease int64) {
	a.request("a lease", func(ctx context.Context, m *machine) error {
		r, err := pb.NewLeaseClient(a.conn(m)).LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: 100_000})
		lease = r.GetID()
		return err
	})
	return lease
}

// write adds keys with such a lease, and has the holder get a new token.
func (a *aftermath) write(keys int) {
	lease := a.grant()
	for range keys {
		a.request("a write", func(_ context.Context, m *machine) error {
			_, err := a.put(m, lease)
			return err
		})
	}
	a.lock()
}

// leaseScratch adds a scratch key with a lease of its own.
func (a *aftermath) leaseScratch() (revoke func()) {
	lease := a.grant()
	a.request("a write", func(ctx context.Context, m *machine) error {
		_, err := pb.NewKVClient(a.conn(m)).Put(ctx, &pb.PutRequest{Key: fmt.Appendf(nil, "%s%x", scratchPrefix, lease), Lease: lease})
		return err
	})
	return func() {
		a.request("a revocation", func(ctx context.Context, m *machine) error {
			_, err := pb.NewLeaseClient(a.conn(m)).LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: lease})
			return unlessSays(err, "lease not found")
		})
	}
}

// checkAttached requires that each key would expire with the lease that it names.
func (a *aftermath) checkAttached(m *machine, kvs []*mvccpb.KeyValue) {
	attached := map[int64][][]byte{}
	for _, kv := range kvs {
		if bytes.HasPrefix(kv.Key, []byte(lockName)) { // the holder may release it meanwhile
			continue
		}
		if kv.Lease != 0 && attached[kv.Lease] == nil {
			a.insist(ruleProcedure, fmt.Sprint("the keys of a lease at ", m), func(ctx context.Context) error {
				r, err := pb.NewLeaseClient(a.conn(m)).LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: kv.Lease, Keys: true})
				attached[kv.Lease] = r.GetKeys()
				return err
			})
		}
		if kv.Lease != 0 && !slices.ContainsFunc(attached[kv.Lease], func(key []byte) bool { return bytes.Equal(key, kv.Key) }) {
			a.require(ruleInherits, fmt.Errorf("its lease %x lacks %q", kv.Lease, kv.Key), "%s", m)
		}
	}
}

// revokeLeases leaves none that could expire, and take keys or raise the revision.
func (a *aftermath) revokeLeases() {
	a.request("the revocation of leases", func(ctx context.Context, m *machine) error {
		leases := pb.NewLeaseClient(a.conn(m))
		r, err := leases.LeaseLeases(ctx, new(pb.LeaseLeasesRequest))
		for _, l := range r.GetLeases() {
			if _, failed := leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: l.ID}); !errors.Is(failed, rpctypes.ErrGRPCLeaseNotFound) {
				err = errors.Join(err, failed)
			}
		}
		return err
	})
}

// changeRules changes the state, but not the revision.
func (a *aftermath) changeRules() {
	a.request("a new role", func(ctx context.Context, m *machine) error {
		_, err := pb.NewAuthClient(a.conn(m)).RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: fmt.Sprintf("%x", a.Uint32())})
		return err
	})
}

// authRevision makes a linearizable read of it.
func (a *aftermath) authRevision() (revision uint64) {
	a.request("the auth status", func(ctx context.Context, m *machine) error {
		r, err := pb.NewAuthClient(a.conn(m)).AuthStatus(ctx, new(pb.AuthStatusRequest))
		revision = r.GetAuthRevision()
		return err
	})
	return revision
}

// checkRules requires that the current cluster has the users and roles of its source.
func (a *aftermath) checkRules(want uint64) {
	if got := a.authRevision(); got < want {
		a.require(ruleInherits, fmt.Errorf("it has the auth revision %d; want %d", got, want), "%s", a.current)
	}
}

// overwriteScratch gives the first scratch keys random values in one revision.
func (a *aftermath) overwriteScratch(keys, size int) {
	txn := new(pb.TxnRequest)
	for i := range keys {
		put := &pb.PutRequest{Key: fmt.Appendf(nil, "%s%03d", scratchPrefix, i), Value: make([]byte, size)}
		for j := range put.Value {
			put.Value[j] = byte(a.Uint32())
		}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}})
	}
	a.request("a transaction", func(ctx context.Context, m *machine) error {
		_, err := pb.NewKVClient(a.conn(m)).Txn(ctx, txn)
		return err
	})
}

// deleteScratch proposes an entry that reads all scratch keys.
func (a *aftermath) deleteScratch(ctx context.Context, m *machine) error {
	_, err := pb.NewKVClient(a.conn(m)).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte(scratchPrefix), RangeEnd: []byte(scratchEnd), PrevKv: true})
	return err
}

func (a *aftermath) compact(revision int64) {
	a.request("a compaction", func(ctx context.Context, m *machine) error {
		err := a.sendCompaction(ctx, pb.NewKVClient(a.conn(m)), &pb.CompactionRequest{Revision: revision, Physical: true})
		return unlessSays(err, "has been compacted")
	})
}

// readAll makes a linearizable read of all keys, whose leases must exist.
func (a *aftermath) readAll(m *machine) (r *pb.RangeResponse) {
	var leases *pb.LeaseLeasesResponse
	a.insist(ruleProcedure, fmt.Sprint("a read at ", m), func(ctx context.Context) (err error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		r, err = pb.NewKVClient(a.conn(m)).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}}, grpc.WaitForReady(true))
		if err == nil {
			leases, err = pb.NewLeaseClient(a.conn(m)).LeaseLeases(ctx, new(pb.LeaseLeasesRequest))
		}
		return errors.Join(err, m.refused)
	})
	for _, kv := range r.Kvs {
		mayBeGone := bytes.HasPrefix(kv.Key, []byte(scratchPrefix)) && leases.Header.Revision != r.Header.Revision
		if kv.Lease != 0 && !mayBeGone && !slices.ContainsFunc(leases.Leases, func(l *pb.LeaseStatus) bool { return l.ID == kv.Lease }) {
			a.require(ruleInherits, fmt.Errorf("it lacks lease %x of %q", kv.Lease, kv.Key), "%s", m)
		}
	}
	return r
}
