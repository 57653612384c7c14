// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// changeAccess applies a request to the current version.
func (s *testServer) changeAccess(t testing.TB, r *admin.ApplyAccessRequest) error {
	t.Helper()
	client := admin.NewAccessClient(s.dial(t))
	now, err := client.ReadAccess(t.Context(), new(admin.ReadAccessRequest))
	if err != nil {
		t.Fatal(err)
	}
	r.From = now.Version
	_, err = client.ApplyAccess(t.Context(), r)
	return err
}

func TestApplyAccess_CancelsTheWatchersThatLoseTheirPermission(t *testing.T) {
	const alice = "alice"
	for name, change := range map[string]*admin.ApplyAccessRequest{
		"the role is emptied": {Roles: []*admin.AccessRole{{Name: "writer"}}},
		"the role is revoked": {Users: []*admin.AccessUser{{Name: alice}}},
		"the user is deleted": {Users: []*admin.AccessUser{{Name: alice, Delete: true}}},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t, nil)
			s.enableAuth(t)
			w := s.watchAs(t, s.asAlice(t))
			id := w.create(key("a")).WatchId
			wantStatus(t, "apply", s.changeAccess(t, change), nil)
			s.putAsRoot(t, "a", "secret")
			w.wantDenied(id)
		})
	}
}

// With single requests, either the old role is gone before the new one is there, or both count.
func TestApplyAccess_KeepsWhatBothVersionsGrant(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	w := s.watchAs(t, s.asAlice(t))
	w.create(key("a"))
	wantStatus(t, "rename the role", s.changeAccess(t, &admin.ApplyAccessRequest{
		Users: []*admin.AccessUser{{Name: "alice", Roles: []string{"reader"}}},
		Roles: []*admin.AccessRole{
			{Name: "reader", Permissions: []*admin.AccessPermission{{Key: []byte("a")}}},
			{Name: "writer", Delete: true},
		},
	}), nil)
	s.putAsRoot(t, "a", "1")
	if r := w.receive(); r.Canceled || len(r.Events) != 1 {
		t.Errorf("got %v", r)
	}
	const want = "users=1 roles=2 rates=0 quotas=0 +user:alice=reader +role:reader -role:writer"
	if s.logged(want) != 1 {
		t.Errorf("the log lacks the change:\n%s", s.logs)
	}
}

func TestApplyAccess_KeepsWhatTheRequestOmits(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	quota := auth.Limits{Quotas: []auth.Quota{{Prefix: "a", Bytes: 1}}}
	s.limitTeams(t, quota)
	wantStatus(t, "apply", s.changeAccess(t, &admin.ApplyAccessRequest{Users: []*admin.AccessUser{{Name: "bob"}}}), nil)
	if rules := s.config.Machine.Rules(); !rules.Enabled || !rules.Limits.Equal(quota) {
		t.Errorf("authentication %t, limits %v", rules.Enabled, rules.Limits)
	}
}

// Requests are in flight when the rules change, and etcd's client repeats none for a certificate.
func TestApplyAccess_FailsNoRequestOfAnotherTeam(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	keys, alice := pb.NewKVClient(s.dial(t)), s.asAlice(t)
	var clients sync.WaitGroup
	var done atomic.Bool
	for range 8 {
		clients.Go(func() {
			for !done.Load() {
				_, putErr := keys.Put(alice, &pb.PutRequest{Key: []byte("a")})
				_, getErr := keys.Range(alice, &pb.RangeRequest{Key: []byte("a")})
				if err := errors.Join(putErr, getErr); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for i := range 50 {
		wantStatus(t, "apply", s.changeAccess(t, &admin.ApplyAccessRequest{Users: []*admin.AccessUser{{Name: fmt.Sprint(i)}}}), nil)
	}
	done.Store(true)
	clients.Wait()
}

func TestApplyAccess_RefusesWithAReason(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	client, asAlice := admin.NewAccessClient(s.dial(t)), s.asAlice(t)
	_, err := client.ReadAccess(asAlice, new(admin.ReadAccessRequest))
	wantStatus(t, "alice reads", err, rpctypes.ErrGRPCPermissionDenied)
	_, err = client.ApplyAccess(asAlice, new(admin.ApplyAccessRequest))
	wantStatus(t, "alice applies", err, rpctypes.ErrGRPCPermissionDenied)
	_, err = client.ApplyAccess(t.Context(), new(admin.ApplyAccessRequest))
	wantStatus(t, "no version", err, errAccessChanged)
	invalid := &admin.AccessLimits{Quotas: []*admin.PrefixQuota{{Bytes: -1}}}
	err = s.changeAccess(t, &admin.ApplyAccessRequest{Limits: invalid})
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("an invalid quota: %v", err)
	}

	old := startEmptyServer(t, kv.Options{}, nil)
	old.raiseFormat(t, state.AccessFormat-1)
	err = old.changeAccess(t, new(admin.ApplyAccessRequest))
	if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), "upgrade all members") {
		t.Errorf("an older format: %v", err)
	}
}
