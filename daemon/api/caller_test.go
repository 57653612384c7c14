// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/internal/state"
)

// proposed returns a channel with the next command that is proposed.
func (s *testServer) proposed() <-chan []byte {
	commands := make(chan []byte, 1)
	s.node.fail(nodeFaults{onPropose: func(command []byte) { commands <- command }})
	return commands
}

// wantPut checks that the put of foo was proposed with this identity.
func wantPut(t *testing.T, proposed <-chan []byte, identity state.Identity) {
	t.Helper()
	want := state.PutCommand(identity, &pb.PutRequest{Key: []byte("foo")})
	if got := <-proposed; !bytes.Equal(got, want) {
		t.Errorf("proposed %q, want %q", got, want)
	}
}

func putFoo(t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	if _, err := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("foo")}); err != nil {
		t.Fatal(err)
	}
}

func TestCaller_CommandsFromTheSocketHaveItsIdentity(t *testing.T) {
	for name, identity := range map[string]state.Identity{
		"the administrator": {Root: true, Name: "root"},
		"a user":            {Name: "alice"},
		"a user named root": {Name: "root"},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServer(t, func(c *Config) {
				c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return identity, nil }
			})
			proposed := s.proposed()
			putFoo(t, s.dial(t))
			wantPut(t, proposed, identity)
			if code, body := s.post(t, "/v3/kv/put", `{"key":"Zm9v"}`); code != 200 {
				t.Fatalf("%d %s", code, body)
			}
			wantPut(t, proposed, identity)
		})
	}
}

func TestCaller_EveryCommandHasItsIdentity(t *testing.T) {
	alice := state.Identity{Name: "alice"}
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return alice, nil }
	})
	conn, proposed := s.dial(t), s.proposed()
	put := &pb.PutRequest{Key: []byte("k")}
	deletion := &pb.DeleteRangeRequest{Key: []byte("k")}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	grant, revoke := &pb.LeaseGrantRequest{ID: 7, TTL: 60}, &pb.LeaseRevokeRequest{ID: 7}
	compaction := &pb.CompactionRequest{Revision: 2}
	alarm := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_CORRUPT, MemberID: 42}
	for _, c := range []struct {
		method            string
		request, response any
		want              []byte
	}{
		{pb.KV_Put_FullMethodName, put, new(pb.PutResponse), state.PutCommand(alice, put)},
		{pb.KV_DeleteRange_FullMethodName, deletion, new(pb.DeleteRangeResponse), state.DeleteRangeCommand(alice, deletion)},
		{pb.KV_Txn_FullMethodName, txn, new(pb.TxnResponse), state.TxnCommand(alice, txn)},
		{pb.Lease_LeaseGrant_FullMethodName, grant, new(pb.LeaseGrantResponse), state.LeaseGrantCommand(alice, grant)},
		{pb.Lease_LeaseRevoke_FullMethodName, revoke, new(pb.LeaseRevokeResponse), state.LeaseRevokeCommand(alice, revoke)},
		{pb.KV_Compact_FullMethodName, compaction, new(pb.CompactionResponse), state.CompactCommand(alice, compaction)},
		{pb.Maintenance_Alarm_FullMethodName, alarm, new(pb.AlarmResponse),
			state.AlarmCommand(alice, state.Alarm{Type: alarm.Alarm, Member: alarm.MemberID}, true)},
	} {
		if err := conn.Invoke(t.Context(), c.method, c.request, c.response); err != nil {
			t.Fatalf("%s: %v", c.method, err)
		}
		if got := <-proposed; !bytes.Equal(got, c.want) {
			t.Errorf("%s: proposed %q, want %q", c.method, got, c.want)
		}
	}
}

// Two users of one listener have different identities, and neither is root,
// whatever name the certificate has.
func TestCaller_CommandsOverTLSHaveTheCertificatesUser(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	proposed := s.proposed()
	for _, name := range []string{"alice", "bob", "root"} {
		config := ours.clientConfig(ours.issue(t, name, time.Now().Add(time.Hour)))
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config.Clone())))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		putFoo(t, conn)
		wantPut(t, proposed, state.Identity{Name: name})

		web := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		defer web.CloseIdleConnections()
		response, err := web.Post("https://"+address+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"Zm9v"}`))
		if code, body := statusAndBody(t, response, err); code != 200 {
			t.Fatalf("%d %s", code, body)
		}
		wantPut(t, proposed, state.Identity{Name: name})
	}
}

// A request through the gateway has the identity of its connection, whatever
// its headers say.
func TestCaller_GatewayKeepsTheIdentity(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Name: "alice"}, nil }
	})
	proposed := s.proposed()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://cleat/v3/kv/put", strings.NewReader(`{"key":"Zm9v"}`))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"Authorization", "Grpc-Metadata-Authorization", "Grpc-Metadata-Identity", "Grpc-Metadata-Root"} {
		r.Header.Set(name, "root")
	}
	if code, body := send2(t, s.web(t), r); code != 200 {
		t.Fatalf("%d %s", code, body)
	}
	wantPut(t, proposed, state.Identity{Name: "alice"})
}

func TestCaller_GatewayTakesATokenFromEachOfEtcdsHeaders(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	token := logIn(t, s.dial(t), "alice") // who may not write the key, unlike the socket's user
	for header, want := range map[string]int{
		"Unrelated": 200, "Authorization": 403, "Grpc-Metadata-Authorization": 403, "Grpc-Metadata-Token": 403,
	} {
		put := strings.NewReader(`{"key":"Zm9v"}`)
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://cleat/v3/kv/put", put)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set(header, token)
		if code, body := send2(t, s.web(t), r); code != want {
			t.Errorf("%s: %d %s, want %d", header, code, body, want)
		}
	}
}

func send2(t *testing.T, web *http.Client, r *http.Request) (int, string) {
	t.Helper()
	response, err := web.Do(r)
	return statusAndBody(t, response, err)
}

// startIssued starts a server whose socket has alice with a certificate from an outside CA.
func startIssued(t *testing.T) *testServer {
	t.Helper()
	return startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) {
			return state.Identity{Name: "alice", Issuer: "A\nCA"}, nil
		}
	})
}

// wantIssuers checks the issuers in the history of all keys, newest first.
func (s *testServer) wantIssuers(t *testing.T, want ...string) {
	t.Helper()
	var got []string
	stream, err := admin.NewHistoryClient(s.dial(t)).Changes(t.Context(), &admin.ChangesRequest{Key: []byte("a"), RangeEnd: []byte("b")})
	for err == nil {
		var response *admin.ChangesResponse
		response, err = stream.Recv()
		for _, c := range response.GetChanges() {
			got = append(got, c.Issuer)
		}
	}
	if !errors.Is(err, io.EOF) || !slices.Equal(got, want) {
		t.Errorf("the history has the issuers %q, %v; want %q", got, err, want)
	}
}

func TestCaller_IssuerIsRecordedForEveryWrite(t *testing.T) {
	s, ctx := startIssued(t), t.Context()
	c, conn := s.client(t), s.dial(t)
	log := s.accessesOf(t, "writes", func() {
		s.post(t, "/v3/kv/put", `{"key":"YQ=="}`)
		_, e1 := pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 600})
		lock, e2 := recipe.NewLockClient(conn).Lock(ctx, &recipe.LockRequest{Name: []byte("a/lock"), Lease: 1})
		_, e3 := recipe.NewLockClient(conn).Unlock(ctx, &recipe.UnlockRequest{Key: lock.GetKey()})
		won, e4 := recipe.NewElectionClient(conn).Campaign(ctx, &recipe.CampaignRequest{Name: []byte("a/leader"), Lease: 1})
		_, e5 := recipe.NewElectionClient(conn).Proclaim(ctx, &recipe.ProclaimRequest{Leader: won.GetLeader(), Value: []byte("v")})
		_, e6 := c.Revoke(ctx, 1)
		if err := errors.Join(e1, e2, e3, e4, e5, e6); err != nil {
			t.Fatal(err)
		}
	})
	if n := strings.Count(log, `"user":"alice","issuer":"A\nCA"`); n < 6 || n != strings.Count(log, "\n") {
		t.Errorf("the access log has\n%s", log)
	}
	s.wantIssuers(t, slices.Repeat([]string{"A\nCA"}, 6)...)
	if clients := s.activity().Clients; len(clients) != 1 || clients[0].Client.Issuer != "A\nCA" {
		t.Errorf("the clients are %v", clients)
	}
}

func TestCaller_TokenHasNoIssuer(t *testing.T) {
	s := startIssued(t)
	s.enableAuth(t)
	if s.logged(`user=alice issuer="A\nCA"`) == 0 {
		t.Errorf("the administrative requests lack the issuer: %s", s.logs)
	}
	conn := s.dial(t)
	token := withToken(t.Context(), logIn(t, conn, "alice"))
	wantStatus(t, "put with the certificate", putKey(t.Context(), conn, "a"), nil)
	log := s.accessesOf(t, "all", func() { wantStatus(t, "put with the token", putKey(token, conn, "a"), nil) })
	if !strings.Contains(log, `"user":"alice"`) || strings.Contains(log, "issuer") {
		t.Errorf("the access log has %s", log)
	}
	s.wantIssuers(t, "", "A\nCA")
	if clients := s.activity().Clients; len(clients) != 2 {
		t.Errorf("the clients are %v, want alice with and without the issuer", clients)
	}
}
