// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/rand"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

func (s *testServer) limitTeams(t testing.TB, l auth.Limits) {
	t.Helper()
	rules := s.config.Machine.Rules()
	delta := auth.Delta{Enabled: rules.Enabled, Limits: l}
	s.apply(t, state.AccessCommand(state.Identity{Root: true}, rules.Revision, rules.Enabled, delta))
}

func (s *testServer) awaitReached(t testing.TB, kind admin.LimitUse_Kind) {
	t.Helper()
	eventually(t, func() error {
		if !slices.ContainsFunc(s.Limits(), func(u *admin.LimitUse) bool { return u.Kind == kind && u.Reached }) {
			return errors.New("the limit is not reached")
		}
		return nil
	})
}

func putOf(key string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}}
}

func TestQuota_RefusesOnlyPutsBelowItsPrefix(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t) // alice may write the keys that begin with a
	for _, key := range []string{"a/1", "a/2", "b/1"} {
		s.putAsRoot(t, key, "0123456789")
	}
	s.limitTeams(t, auth.Limits{Quotas: []auth.Quota{{Prefix: "a/", Bytes: 20}, {Prefix: "b/", Bytes: 1}}})
	s.awaitReached(t, admin.LimitUse_QUOTA)
	conn, alice := s.dial(t), s.asAlice(t)
	keys := pb.NewKVClient(conn)
	nested := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Failure: []*pb.RequestOp{putOf("a/3")}}}}
	for name, c := range map[string]struct {
		op   *pb.RequestOp
		want error
	}{
		"a put":                      {putOf("a/3"), rpctypes.ErrGRPCNoSpace},
		"a put in a nested branch":   {nested, rpctypes.ErrGRPCNoSpace},
		"a put beside the prefix":    {putOf("a"), nil},
		"a delete":                   {deleteOp([]byte("a/1")), nil},
		"a read":                     {rangeOp(&pb.RangeRequest{Key: []byte("a/2")}), nil},
		"a put below another team's": {putOf("b/2"), rpctypes.ErrGRPCPermissionDenied},
	} {
		if _, err := keys.Txn(alice, txnOf(c.op)); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
	if _, err := keys.Put(t.Context(), &pb.PutRequest{Key: []byte("a/3")}); !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
		t.Errorf("the administrator's put: %v", err)
	}
	if _, err := recipe.NewLockClient(conn).Lock(alice, &recipe.LockRequest{Name: []byte("a/lock")}); err == nil {
		t.Error("a lock was taken")
	}
	if code, body := s.post(t, "/v3/kv/put", `{"key":"YS8z"}`); code != http.StatusTooManyRequests {
		t.Errorf("JSON: %d %s", code, body)
	}
	if alarms, err := s.client(t).AlarmList(t.Context()); err != nil || len(alarms.Alarms) > 0 {
		t.Errorf("alarms: %v, %v", alarms, err)
	}
	s.limitTeams(t, auth.Limits{})
	if _, err := keys.Put(alice, &pb.PutRequest{Key: []byte("a/3")}); err != nil {
		t.Errorf("without the quota: %v", err)
	}
}

// The writers have 50 MB in flight.
func TestQuota_IsOvershotByAtMostTheWindow(t *testing.T) {
	const quota, size, window = 1 << 20, 100_000, 4 << 20
	s := startServer(t, nil)
	s.enableAuth(t)
	s.limitTeams(t, auth.Limits{Quotas: []auth.Quota{{Prefix: "a", Bytes: quota}}})
	keys, alice := pb.NewKVClient(s.dial(t)), s.asAlice(t)
	put := &pb.PutRequest{Key: []byte("a"), Value: make([]byte, size)}
	_, _ = rand.Read(put.Value) // it never fails
	var writers sync.WaitGroup
	for range 500 {
		writers.Go(func() {
			var err error
			for err == nil {
				_, err = keys.Put(alice, put)
			}
			if !errors.Is(err, rpctypes.ErrGRPCNoSpace) {
				t.Error(err)
			}
		})
	}
	writers.Wait()
	if stored := (s.store.Revision() - 1) * size; stored < quota || stored > quota+window+size {
		t.Errorf("%d bytes with a quota of %d", stored, quota)
	}
}

// exhaustRate gives alice a rate, and uses it up for a day.
func (s *testServer) exhaustRate(t *testing.T, alice context.Context) {
	t.Helper()
	s.limitTeams(t, auth.Limits{Rates: []auth.Rate{{Role: "writer", Bytes: 1}}})
	if _, err := pb.NewKVClient(s.dial(t)).Put(alice, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 100_000)}); err != nil {
		t.Fatal(err)
	}
}

func TestRate_LimitsOnlyTheWritesOfItsRole(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, alice := s.dial(t), s.asAlice(t)
	keys, leases := pb.NewKVClient(conn), pb.NewLeaseClient(conn)
	if _, err := leases.LeaseGrant(alice, &pb.LeaseGrantRequest{ID: 5, TTL: 600}); err != nil {
		t.Fatal(err)
	}
	s.exhaustRate(t, alice)
	index := s.config.Machine.AppliedIndex()
	for method, request := range map[string]any{
		pb.KV_Put_FullMethodName:            &pb.PutRequest{Key: []byte("a")},
		pb.KV_DeleteRange_FullMethodName:    &pb.DeleteRangeRequest{Key: []byte("a")},
		pb.KV_Txn_FullMethodName:            txnOf(putOf("a")),
		pb.Lease_LeaseGrant_FullMethodName:  &pb.LeaseGrantRequest{TTL: 60},
		pb.Lease_LeaseRevoke_FullMethodName: &pb.LeaseRevokeRequest{ID: 5},
	} {
		ctx, cancel := context.WithTimeout(alice, 300*time.Millisecond)
		err := conn.Invoke(ctx, method, request, new(pb.PutResponse))
		cancel()
		refused := status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), `"writer"`)
		if !refused && status.Code(err) != codes.DeadlineExceeded { // a busy machine delivers the refusal too late
			t.Errorf("%s: %v", method, err)
		}
	}
	if s.config.Machine.AppliedIndex() != index {
		t.Error("a refused write was proposed")
	}
	renewals, err := leases.LeaseKeepAlive(alice)
	if err == nil {
		err = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 5})
	}
	if err == nil {
		_, err = renewals.Recv()
	}
	_, readErr := keys.Txn(alice, txnOf(rangeOp(&pb.RangeRequest{Key: []byte("a")})))
	_, otherErr := keys.Put(withToken(t.Context(), logIn(t, conn, "root")), &pb.PutRequest{Key: []byte("a")})
	if err != nil || readErr != nil || otherErr != nil {
		t.Errorf("renewal: %v; read: %v; another user's put: %v", err, readErr, otherErr)
	}
}

func TestRate_AWaitingWriteIsExecuted(t *testing.T) {
	for name, release := range map[string]func(*testing.T, *testServer){
		"when the rate is removed": func(t *testing.T, s *testServer) { s.limitTeams(t, auth.Limits{}) },
		"when the member stops":    func(_ *testing.T, s *testServer) { s.Stop(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t, nil)
			s.enableAuth(t)
			keys, alice := pb.NewKVClient(s.dial(t)), s.asAlice(t)
			s.exhaustRate(t, alice)
			done := make(chan error)
			go func() {
				_, err := keys.Put(alice, &pb.PutRequest{Key: []byte("a")})
				done <- err
			}()
			s.awaitReached(t, admin.LimitUse_BYTE_RATE)
			release(t, s)
			if err := <-done; err != nil {
				t.Error(err)
			}
		})
	}
}

func TestRate_AWaitingWriteLosesARevokedPermission(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	keys, alice := pb.NewKVClient(s.dial(t)), s.asAlice(t)
	s.exhaustRate(t, alice)
	done := make(chan error)
	go func() {
		_, err := keys.Put(alice, &pb.PutRequest{Key: []byte("a")})
		done <- err
	}()
	s.awaitReached(t, admin.LimitUse_BYTE_RATE)
	s.changeRules(t, &pb.AuthRoleDeleteRequest{Role: "writer"}) // and with it the rate
	if err := <-done; !errors.Is(err, rpctypes.ErrGRPCPermissionDenied) && !errors.Is(err, rpctypes.ErrGRPCAuthOldRevision) {
		t.Error(err)
	}
}
