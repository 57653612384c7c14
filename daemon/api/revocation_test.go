// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/x509"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
)

const revokedBucket = "pki/revoked_x509_certs"

// revokingServer has alice as its client. It never closes her connections, and learns of
// her revocation only through Config.LoadRevocations.
type revokingServer struct {
	*testServer
	address string
	conn    *grpc.ClientConn
	web     *http.Client
}

func startRevoking(t *testing.T, format uint32) *revokingServer {
	t.Helper()
	var revoked atomic.Bool
	s := &revokingServer{testServer: startEmptyServer(t, kv.Options{}, func(c *Config) {
		c.CertificateRevoked = func(*x509.Certificate) bool { return revoked.Load() }
		c.LoadRevocations = func() error {
			record, err := c.Machine.LedgerGet(time.Time{}, revokedBucket, []byte("alice"))
			revoked.Store(record != nil)
			return err
		}
	})}
	s.raiseFormat(t, format)
	ours := newAuthority(t)
	config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
	s.address = startTLS(t, s.testServer, ours.serverConfig(t))
	var err error
	s.conn, err = grpc.NewClient(s.address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.conn.Close() })
	s.web = &http.Client{Transport: &http.Transport{TLSClientConfig: config.Clone()}}
	t.Cleanup(s.web.CloseIdleConnections)
	if format >= state.MinFormat {
		wantStatus(t, "a put before the revocation", putKey(t.Context(), s.conn, "before"), nil)
	}
	return s
}

// revoke applies a revocation, whatever the node's faults are.
func (s *revokingServer) revoke(name string) {
	command := state.LedgerCommand(time.Now(), []state.Op{{Bucket: revokedBucket, Key: []byte(name), Value: []byte("revoked")}})
	s.node.commit(command)
}

// lagBehind makes the member learn of alice's revocation only when it next reaches its leader.
func (s *revokingServer) lagBehind() {
	catchUp := sync.OnceFunc(func() { s.revoke("alice") })
	s.node.fail(nodeFaults{hold: func(context.Context) error { catchUp(); return nil }})
}

func TestRevocation_HoldsAtAMemberThatLags(t *testing.T) {
	requests := map[string]func(*testing.T, *revokingServer) error{
		"put": func(t *testing.T, s *revokingServer) error { return putKey(t.Context(), s.conn, "k") },
		"delete": func(t *testing.T, s *revokingServer) error {
			return errorOf(pb.NewKVClient(s.conn).DeleteRange(t.Context(), &pb.DeleteRangeRequest{Key: []byte("before")}))
		},
		"linearizable read": func(t *testing.T, s *revokingServer) error {
			return errorOf(pb.NewKVClient(s.conn).Range(t.Context(), &pb.RangeRequest{Key: []byte("before")}))
		},
		"lease": func(t *testing.T, s *revokingServer) error {
			return errorOf(pb.NewLeaseClient(s.conn).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: 60}))
		},
		"new role": func(t *testing.T, s *revokingServer) error {
			return errorOf(pb.NewAuthClient(s.conn).RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: "r"}))
		},
		"new member": func(t *testing.T, s *revokingServer) error { return adminRequests(t.Context(), s.conn)["MemberAdd"]() },
		"put through the gateway": func(t *testing.T, s *revokingServer) error {
			response, err := s.web.Post("https://"+s.address+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw=="}`))
			if _, body := statusAndBody(t, response, err); !strings.Contains(body, "was revoked") {
				return fmt.Errorf("the response is %s", body)
			}
			return errRevoked
		},
	}
	for name, request := range requests {
		t.Run(name, func(t *testing.T) {
			s := startRevoking(t, state.MinFormat)
			revision := s.store.Revision()
			s.lagBehind()
			wantStatus(t, name, request(t, s), errRevoked)
			m := s.node.machine
			if s.store.Revision() != revision || m.Leases().Len() > 0 || slices.Contains(m.Rules().Roles(), "r") {
				t.Error("the request was executed")
			}
		})
	}
}

// In an old format, a revocation does not change the version that a command carries.
func TestRevocation_HoldsAtAMemberThatHasMissedTheMigration(t *testing.T) {
	s := startRevoking(t, state.MinFormat-1)
	catchUp := sync.OnceFunc(func() {
		s.revoke("alice")
		s.node.commit(state.MemberSetCommand(state.Identity{Root: true}, state.Member{ID: 42, Format: state.Format}))
		s.node.commit(state.FormatCommand(state.Format))
	})
	s.node.fail(nodeFaults{hold: func(context.Context) error { catchUp(); return nil }})
	revision := s.store.Revision()
	wantStatus(t, "a put", putKey(t.Context(), s.conn, "k"), errRevoked)
	if s.store.Revision() != revision {
		t.Error("the put was executed")
	}
}

func TestRevocation_LeavesNoMethodOpen(t *testing.T) {
	s := startRevoking(t, state.Format)
	s.revoke("alice")
	for method, err := range s.callEveryMethod(t.Context(), s.conn) {
		if err == nil {
			t.Errorf("%s succeeds", method)
		}
	}
}

func TestRevocation_StopsEventsBeforeTheConnectionIsClosed(t *testing.T) {
	s := startRevoking(t, state.Format)
	watch, err := pb.NewWatchClient(s.conn).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	create := &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}
	if err := watch.Send(&pb.WatchRequest{RequestUnion: create}); err != nil {
		t.Fatal(err)
	}
	wantStatus(t, "the creation", errorOf(watch.Recv()), nil)
	put := state.PutCommand(state.Identity{Root: true}, &pb.PutRequest{Key: []byte("k")})
	s.revoke("bob")
	s.apply(t, put)
	wantStatus(t, "an event after another's revocation", errorOf(watch.Recv()), nil)
	s.revoke("alice")
	s.apply(t, put)
	wantStatus(t, "an event after her own", errorOf(watch.Recv()), errRevoked)
}

func TestRevocation_OfOthersNeverStarvesAWrite(t *testing.T) {
	s := startRevoking(t, state.Format)
	var proposals atomic.Int64
	s.node.fail(nodeFaults{onPropose: func([]byte) { s.revoke(fmt.Sprint("user ", proposals.Add(1))) }})
	revision := s.store.Revision()
	wantStatus(t, "a put while a revocation precedes each proposal", putKey(t.Context(), s.conn, "k"), nil)
	if n, written := proposals.Load(), s.store.Revision()-revision; n != 2 || written != 1 {
		t.Errorf("%d proposals have written %d revisions, want 2 and 1", n, written)
	}
}

func TestRevocation_CostsNoReadIndexWhileThereIsNone(t *testing.T) {
	s := startRevoking(t, state.Format)
	s.revoke("bob")
	s.node.fail(nodeFaults{sync: context.DeadlineExceeded})
	wantStatus(t, "a put at a member that is up to date", putKey(t.Context(), s.conn, "k"), nil)
}
