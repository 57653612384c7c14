// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

// changeAccess applies a request to the current version, and leaves authentication as it is.
func (s *testServer) changeAccess(t testing.TB, r *admin.ApplyAccessRequest) error {
	t.Helper()
	client := admin.NewAccessClient(s.dial(t))
	now, err := client.ReadAccess(t.Context(), new(admin.ReadAccessRequest))
	if err != nil {
		t.Fatal(err)
	}
	r.From, r.Authentication = now.Version, now.Version.Authentication
	_, err = client.ApplyAccess(t.Context(), r)
	return err
}

func TestApplyAccess_CancelsTheWatchersThatLoseTheirPermission(t *testing.T) {
	alice := []byte("alice")
	for name, change := range map[string]*admin.ApplyAccessRequest{
		"the role is emptied": {Roles: []*admin.AccessRole{{Name: []byte("writer")}}},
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
		Users: []*admin.AccessUser{{Name: []byte("alice"), Roles: []*admin.GrantedRole{{Name: []byte("reader")}}}},
		Roles: []*admin.AccessRole{
			{Name: []byte("reader"), Permissions: []*admin.AccessPermission{{Key: []byte("a")}}},
			{Name: []byte("writer"), Delete: true},
		},
	}), nil)
	s.putAsRoot(t, "a", "1")
	if r := w.receive(); r.Canceled || len(r.Events) != 1 {
		t.Errorf("got %v", r)
	}
	const want = "authentication=true users=1 roles=2 rates=0 quotas=0 +user:alice=reader +role:reader -role:writer"
	if s.logged(want) != 1 {
		t.Errorf("the log lacks the change:\n%s", s.logs)
	}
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
