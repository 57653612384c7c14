// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// compact removes the history before the current revision.
func (m *member) compact(t testing.TB, revision int64) {
	t.Helper()
	if _, err := m.kv.Compact(t.Context(), &pb.CompactionRequest{Revision: revision, Physical: true}); err != nil {
		t.Fatal(err)
	}
}

func (w *testWatch) progress() int64 {
	w.Helper()
	if err := w.stream.Send(progressRequest()); err != nil {
		w.Fatal(err)
	}
	r := w.receive()
	if r.WatchId != allWatchers || len(r.Events) > 0 {
		w.Fatalf("got %v, want progress", r)
	}
	return r.Header.Revision
}

// A compaction while the member cannot be reached ends the watchers that have
// missed events by it, and no others.
func TestHub_ContinuesAfterACompactionThatRemovedNothingOfItsRange(t *testing.T) {
	m := startMember(t)
	conn := startProxy(t, m.conn, Options{})
	idle, busy := startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("idle")}), startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte("busy")})
	m.put(t, "other", "1")
	seen := m.put(t, "other", "2")
	if got := idle.progress(); got != seen {
		t.Fatalf("progress at %d, want %d", got, seen)
	}
	m.setDown(true)
	m.put(t, "busy", "missed")
	m.compact(t, seen+1)
	m.setDown(false)
	revision := m.put(t, "idle", "1")
	if events := idle.until(revision); len(events) != 1 {
		t.Errorf("got %v", events)
	}
	if events := busy.until(seen + 1); len(events) != 1 || string(events[0].Kv.Value) != "missed" {
		t.Errorf("got %v", events)
	}

	m.setDown(true)
	m.put(t, "busy", "lost")
	last := m.put(t, "other", "3")
	m.compact(t, last)
	m.setDown(false)
	if r := busy.receive(); !r.Canceled || r.CompactRevision != last || r.WatchId != busy.created.WatchId {
		t.Errorf("got %v, want the end by the compaction of revision %d", r, last)
	}
}

func TestHub_RemovesAFeedWhoseWatchersHaveAllFallenBehind(t *testing.T) {
	h := newHub(false, New(nil, Options{}))
	h.buffer.limit = 0
	c, _ := h.attach(feedKey{key: "k"}, h.join(), nil, 0)
	for _, r := range []*watchResponse{{created: true, revision: 1}, {revision: 2, events: []watchedEvent{{revision: 2}}}} {
		if err := h.receive(h.timeline, r); err != nil {
			t.Fatal(err)
		}
	}
	if !c.lost || len(h.feeds) > 0 || len(h.open) > 0 {
		t.Errorf("cursor lost: %t; %d feeds, of which %d are open", c.lost, len(h.feeds), len(h.open))
	}
}

var readA = &authpb.Permission{PermType: authpb.Permission_READ, Key: []byte("a")}

// addAlice enables authentication. alice may read the key a, and conn acts as her.
func (m *member) addAlice(t testing.TB) pb.AuthClient {
	t.Helper()
	ctx, users := t.Context(), pb.NewAuthClient(m.direct)
	_, err := m.kv.Put(ctx, &pb.PutRequest{Key: []byte("a")}) // connects as root
	do := func(next error) {
		if err == nil {
			err = next
		}
	}
	for _, name := range []string{"root", "alice"} {
		_, e := users.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Options: nil, Password: "x"})
		do(e)
		_, e = users.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name})
		do(e)
		_, e = users.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name})
		do(e)
	}
	_, e := users.RoleGrantPermission(ctx, &pb.AuthRoleGrantPermissionRequest{Name: "alice", Perm: readA})
	do(e)
	_, e = users.AuthEnable(ctx, &pb.AuthEnableRequest{})
	do(e)
	if err != nil {
		t.Fatal(err)
	}
	m.user = "alice"
	return users
}

func TestHub_EndsWatchersWhoseRightWasRevoked(t *testing.T) {
	for name, revoke := range map[string]func(pb.AuthClient) (any, error){
		"the permission is revoked": func(users pb.AuthClient) (any, error) {
			return users.RoleRevokePermission(t.Context(), &pb.AuthRoleRevokePermissionRequest{Role: "alice", Key: []byte("a")})
		},
		"the user is deleted": func(users pb.AuthClient) (any, error) {
			return users.UserDelete(t.Context(), &pb.AuthUserDeleteRequest{Name: "alice"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := startMember(t)
			users := m.addAlice(t)
			conn := startProxy(t, m.conn, Options{})
			watch := func(key string, start int64) *testWatch {
				return startWatch(t, conn, &pb.WatchCreateRequest{Key: []byte(key), StartRevision: start})
			}
			if r := watch("b", 0).created; !r.Canceled || r.WatchId != allWatchers || !strings.Contains(r.CancelReason, "permission denied") {
				t.Errorf("got %v, want a refusal", r)
			}
			watchers := []*testWatch{watch("a", 0), watch("a", 0), watch("a", 1), watch("a", 1000)}
			if _, err := revoke(users); err != nil {
				t.Fatal(err)
			}
			secret := m.put(t, "a", "secret")
			for _, w := range watchers {
				r := w.receive()
				for len(r.Events) > 0 && r.Events[len(r.Events)-1].Kv.ModRevision < secret {
					r = w.receive()
				}
				if !r.Canceled || r.Created || r.WatchId != w.created.WatchId || !strings.Contains(r.CancelReason, "permission denied") {
					t.Errorf("got %v, want the end of the watcher", r)
				}
			}
			if r := watch("a", 1).created; !r.Canceled {
				t.Errorf("got %v, want no history", r)
			}
		})
	}
}

func TestRetry_TellsOnlyWhatLasts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRetry()
		for _, temporary := range []error{status.Error(codes.Unavailable, "gone"), rpctypes.ErrGRPCStopped, rpctypes.ErrGRPCNoLeader, context.Canceled} {
			if err := r.failed(temporary); err != nil {
				t.Errorf("%v ends the watchers", temporary)
			}
		}
		time.Sleep(leaderGrace) // of the test's own clock
		if r.failed(rpctypes.ErrGRPCNoLeader) == nil {
			t.Error("watchers that require a leader never notice that there is none")
		}
		if r.failed(rpctypes.ErrGRPCPermissionDenied) == nil {
			t.Error("a refusal is repeated forever")
		}
	})
}
