// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/api/admission"
	"github.com/cleatd/cleat/internal/auth"
	"github.com/cleatd/cleat/internal/state"
)

// enableAuth creates the users root and alice and enables authentication. Their
// passwords are their names. Alice may read and write the keys from a up to b.
func (s *testServer) enableAuth(t testing.TB) {
	t.Helper()
	c, ctx := s.client(t), t.Context()
	_, e1 := c.UserAdd(ctx, "root", "root")
	_, e2 := c.UserGrantRole(ctx, "root", "root")
	_, e3 := c.UserAdd(ctx, "alice", "alice")
	_, e4 := c.RoleAdd(ctx, "writer")
	_, e5 := c.RoleGrantPermission(ctx, "writer", "a", "b", 2)
	_, e6 := c.UserGrantRole(ctx, "alice", "writer")
	_, e7 := c.AuthEnable(ctx)
	if err := errors.Join(e1, e2, e3, e4, e5, e6, e7); err != nil {
		t.Fatal(err)
	}
}

func logIn(t testing.TB, conn *grpc.ClientConn, name string) string {
	t.Helper()
	r, err := pb.NewAuthClient(conn).Authenticate(t.Context(), &pb.AuthenticateRequest{Name: name, Password: name})
	if err != nil {
		t.Fatal(err)
	}
	return r.Token
}

// callFrom returns a call without a token over a new connection.
func (s *testServer) callFrom(t testing.TB, id state.Identity) call {
	c := call{caller: new(caller), start: time.Now()}
	s.authorizer.identify(t.Context(), c.caller, s.admission.NetworkPeer(id, "127.0.0.1:1"))
	return c
}

func withToken(ctx context.Context, token string) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "token", token)
}

func putKey(ctx context.Context, conn *grpc.ClientConn, key string) error {
	_, err := pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: []byte(key)})
	return err
}

func wantStatus(t testing.TB, what string, got, want error) {
	t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("%s: %v, want %v", what, got, want)
	}
}

// Root at the Unix socket needs no user and has all permissions. With a token
// it has the token's identity.
func TestIdentity_SocketIsRootUnlessATokenIsSent(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	wantStatus(t, "without a token", putKey(t.Context(), conn, "b"), nil)
	alice := withToken(t.Context(), logIn(t, conn, "alice"))
	wantStatus(t, "alice, hers", putKey(alice, conn, "a"), nil)
	wantStatus(t, "alice, another's", putKey(alice, conn, "b"), rpctypes.ErrGRPCPermissionDenied)
	wantStatus(t, "a token of nobody", putKey(withToken(t.Context(), "x.1"), conn, "a"), rpctypes.ErrGRPCInvalidAuthToken)
	if code, body := s.post(t, "/v3/auth/user/list", `{}`); code != 200 || !strings.Contains(body, "alice") {
		t.Errorf("through the gateway: %d %s", code, body)
	}
	if code, _ := s.get(t, "/health"); code != 200 {
		t.Errorf("health: %d", code)
	}
}

// Over TLS the certificate names the user, through the gateway too. A token
// takes precedence over it.
func TestIdentity_CertificateNamesTheUser(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	s.enableAuth(t)
	token := logIn(t, s.dial(t), "root")
	for name, want := range map[string]struct{ hers, others, admin error }{
		"alice":   {nil, rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCPermissionDenied},
		"root":    {nil, nil, nil},
		"mallory": {rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCUserNotFound},
	} {
		config := ours.clientConfig(ours.issue(t, name, time.Now().Add(time.Hour)))
		conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config.Clone())))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		wantStatus(t, name+" puts a", putKey(t.Context(), conn, "a"), want.hers)
		wantStatus(t, name+" puts b", putKey(t.Context(), conn, "b"), want.others)
		_, err = pb.NewAuthClient(conn).UserList(t.Context(), &pb.AuthUserListRequest{})
		wantStatus(t, name+" lists users", err, want.admin)
		wantStatus(t, name+" with root's token", putKey(withToken(t.Context(), token), conn, "b"), nil)

		web := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		defer web.CloseIdleConnections()
		response, err := web.Post("https://"+address+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"Yg=="}`))
		if code, body := statusAndBody(t, response, err); (code == 200) != (want.others == nil) {
			t.Errorf("%s writes b through the gateway: %d %s", name, code, body)
		}
	}
}

// A client may connect to a member that has not applied its login yet.
func TestIdentity_WaitsForTokenOfALaterEntry(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	letters, digest := auth.NewToken()
	index := s.config.Machine.AppliedIndex() + 1
	ctx := withToken(t.Context(), auth.TokenText(letters, index))
	revision := s.config.Machine.Rules().Revision
	s.node.fail(nodeFaults{hold: func(context.Context) error { // the read index includes the login
		s.node.fail(nodeFaults{})
		s.apply(t, state.AuthenticateCommand("alice", revision, digest))
		return nil
	}})
	r := &pb.RangeRequest{Key: []byte("a"), Serializable: true}
	if _, err := pb.NewKVClient(s.dial(t)).Range(ctx, r); err != nil {
		t.Error(err)
	}
}

// interruptedTokens runs a function after each lookup of a token.
type interruptedTokens struct {
	tokens
	then []func() // after the first lookup, after the second
}

func (d *interruptedTokens) User(digest auth.Digest, index uint64) (string, bool) {
	name, known := d.tokens.User(digest, index)
	if len(d.then) > 0 {
		d.then[0]()
		d.then = d.then[1:]
	}
	return name, known
}

// The login is applied between the lookup of its token and the next step. Then
// the rules change before the result of the second lookup is used.
func TestIdentity_TokenHasTheRevisionReadBeforeIt(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	machine := s.config.Machine
	rules := machine.Rules()
	letters, digest := auth.NewToken()
	index := machine.AppliedIndex() + 1
	s.authorizer.tokens = &interruptedTokens{s.authorizer.tokens, []func(){
		func() { s.apply(t, state.AuthenticateCommand("alice", rules.Revision, digest)) },
		func() { s.apply(t, state.AuthCommand(state.Identity{Root: true}, &pb.AuthRoleAddRequest{Name: "new"})) },
	}}
	ctx, c := metadata.NewIncomingContext(t.Context(), metadata.Pairs("token", auth.TokenText(letters, index))), new(caller)
	s.authorizer.identify(ctx, c, new(admission.Peer))
	id, err := c.identity(ctx)
	if want := (state.Identity{Name: "alice", Revision: rules.Revision}); err != nil || id != want {
		t.Errorf("%+v, %v; want %+v", id, err, want)
	}
	if machine.Rules().Revision == rules.Revision {
		t.Error("the rules did not change")
	}
}

// The counters and the access log get the user from the same lookup as the handler.
func TestIdentity_TokenIsLookedUpOnce(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	alice := s.asAlice(t)
	var lookups atomic.Int64
	s.authorizer.tokens = &interruptedTokens{s.authorizer.tokens, slices.Repeat([]func(){func() { lookups.Add(1) }}, 9)}
	text := s.accessesOf(t, "all", func() { wantStatus(t, "put", putKey(alice, s.dial(t), "a"), nil) })
	if lookups.Load() != 1 || !strings.Contains(text, `"user":"alice"`) {
		t.Errorf("%d lookups; the access log has %s", lookups.Load(), text)
	}
}

func TestIdentity_BadTokenIsReportedInEtcdsOrder(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, bad := s.dial(t), withToken(t.Context(), "x.1")
	wantStatus(t, "a put without a key", putKey(bad, conn, ""), rpctypes.ErrGRPCEmptyKey)
	wantStatus(t, "a put", putKey(bad, conn, "a"), rpctypes.ErrGRPCInvalidAuthToken)
	_, err := pb.NewAuthClient(conn).Authenticate(bad, &pb.AuthenticateRequest{Name: "alice", Password: "alice"})
	wantStatus(t, "a login", err, nil)
}

// A linearizable read is identified before it waits for the read index, and is authorized after.
func TestIdentity_FollowsRulesThatChangeDuringTheCall(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	alice, client := s.asAlice(t), pb.NewKVClient(s.dial(t))
	getDuring := func(change proto.Message) error {
		s.node.fail(nodeFaults{hold: func(context.Context) error {
			s.node.fail(nodeFaults{})
			s.apply(t, state.AuthCommand(state.Identity{Root: true}, change))
			return nil
		}})
		return errorOf(client.Range(alice, &pb.RangeRequest{Key: []byte("a")}))
	}
	wantStatus(t, "another role is added", getDuring(&pb.AuthRoleAddRequest{Name: "new"}), nil)
	wantStatus(t, "her password changes", getDuring(&pb.AuthUserChangePasswordRequest{Name: "alice"}), rpctypes.ErrGRPCInvalidAuthToken)
}

// expiringTokens knows every token as alice's, until a point in time.
type expiringTokens struct{ at time.Time }

func (e expiringTokens) User(auth.Digest, uint64) (string, bool) {
	return "alice", time.Now().Before(e.at)
}

// Like etcd, a member that has waited for the read index refuses a token that expired meanwhile.
func TestIdentity_TokenExpiresWhileTheCallWaits(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	letters, _ := auth.NewToken()
	synctest.Test(t, func(t *testing.T) {
		a := &authorizer{replica: s.replica, tokens: expiringTokens{time.Now().Add(time.Second)}}
		ctx, c := metadata.NewIncomingContext(t.Context(), metadata.Pairs("token", auth.TokenText(letters, 1))), new(caller)
		a.identify(ctx, c, new(admission.Peer))
		if id, err := c.identity(ctx); err != nil || id.Name != "alice" {
			t.Errorf("before the wait: %+v, %v", id, err)
		}
		time.Sleep(2 * time.Second) // in synctest's time
		if id, err := c.identity(ctx); !errors.Is(err, auth.ErrInvalidToken) {
			t.Errorf("after the wait: %+v, %v", id, err)
		}
	})
}

// Tokens expire without a change of the rules.
func TestIdentity_StreamVerifiesItsTokenForEachRequest(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	w := s.watchAs(t, s.asAlice(t))
	w.create(key("a"))
	s.config.Machine.Tokens().Clear()
	if r := w.create(key("a")); r.CancelReason != rpctypes.ErrGRPCInvalidAuthToken.Error() {
		t.Errorf("got %v", r)
	}
}

func TestAuthenticate_RestartsWhenRulesChange(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn := s.dial(t)
	changes := 0
	s.node.fail(nodeFaults{onPropose: func([]byte) { // the rules change between the check and the login, twice
		changes++
		if changes > 2 {
			return
		}
		s.config.Machine.Apply([]state.Entry{{Index: s.config.Machine.AppliedIndex() + 1, Commands: [][]byte{
			state.AuthCommand(state.Identity{Root: true}, &pb.AuthRoleAddRequest{Name: fmt.Sprint("role ", changes)}),
		}}})
		s.node.mu.Lock()
		s.node.index++
		s.node.mu.Unlock()
	}})
	token := logIn(t, conn, "alice")
	s.node.fail(nodeFaults{})
	wantStatus(t, "with the token", putKey(withToken(t.Context(), token), conn, "a"), nil)
	if changes != 3 {
		t.Errorf("%d logins were proposed", changes)
	}
}

func TestAuthenticate_NeverProposesPasswords(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, proposed := s.dial(t), s.proposed()
	for _, c := range []struct {
		method            string
		request, response any
	}{
		{pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{Name: "bob", Password: "secret"}, new(pb.AuthUserAddResponse)},
		{pb.Auth_UserAdd_FullMethodName, &pb.AuthUserAddRequest{
			Name: "host", Password: "secret", HashedPassword: "secret", Options: &authpb.UserAddOptions{NoPassword: true},
		}, new(pb.AuthUserAddResponse)},
		{pb.Auth_UserChangePassword_FullMethodName, &pb.AuthUserChangePasswordRequest{Name: "host", Password: "secret"}, new(pb.AuthUserChangePasswordResponse)},
		{pb.Auth_Authenticate_FullMethodName, &pb.AuthenticateRequest{Name: "bob", Password: "secret"}, new(pb.AuthenticateResponse)},
	} {
		if err := conn.Invoke(t.Context(), c.method, c.request, c.response); err != nil {
			t.Fatalf("%s: %v", c.method, err)
		}
		if command := <-proposed; bytes.Contains(command, []byte("secret")) {
			t.Errorf("%s of %v: proposed %q", c.method, c.request, command)
		}
	}
}

// When a permission is revoked, a running watch is canceled, and a keep-alive
// stream ends with the next renewal.
func TestIdentity_PermissionsAreCheckedOnEachUse(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	conn, root := s.dial(t), s.client(t)
	alice := withToken(t.Context(), logIn(t, conn, "alice"))
	if _, err := pb.NewLeaseClient(conn).LeaseGrant(alice, &pb.LeaseGrantRequest{ID: 7, TTL: 100}); err != nil {
		t.Fatal(err)
	}
	if _, err := pb.NewKVClient(conn).Put(alice, &pb.PutRequest{Key: []byte("a"), Lease: 7}); err != nil {
		t.Fatal(err)
	}
	renewals, err := pb.NewLeaseClient(conn).LeaseKeepAlive(alice)
	if err != nil {
		t.Fatal(err)
	}
	renew := func() error {
		if err := renewals.Send(&pb.LeaseKeepAliveRequest{ID: 7}); err != nil {
			return err
		}
		_, err := renewals.Recv()
		return err
	}
	wantStatus(t, "a renewal", renew(), nil)
	stream, err := pb.NewWatchClient(conn).Watch(alice)
	if err != nil {
		t.Fatal(err)
	}
	watched := &testWatch{t: t, stream: stream}
	watched.create(&pb.WatchCreateRequest{Key: []byte("a")})
	if _, err := root.RoleRevokePermission(t.Context(), "writer", "a", "b"); err != nil {
		t.Fatal(err)
	}
	wantStatus(t, "a renewal without the right", renew(), rpctypes.ErrGRPCPermissionDenied)
	wantStatus(t, "root puts", putKey(t.Context(), conn, "a"), nil)
	if r := watched.receive(); !r.Canceled {
		t.Errorf("the watch received %v", r)
	}
	refused := watched.create(&pb.WatchCreateRequest{Key: []byte("a")})
	if refused.CancelReason != rpctypes.ErrGRPCPermissionDenied.Error() {
		t.Errorf("a new watch: %v", refused)
	}
}

func TestIdentity_WebsocketTokenIsItsSubprotocol(t *testing.T) {
	s := startServer(t, nil)
	s.enableAuth(t)
	token := logIn(t, s.dial(t), "alice")
	for _, header := range []http.Header{
		{"Sec-Websocket-Protocol": {"Bearer, " + token}}, {"Authorization": {token}}, {"Authorization": {"Bearer " + token}},
	} {
		conn, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", header)
		if err != nil {
			t.Fatal(err)
		}
		sendText(t, conn, `{"create_request":{"key":"YQ=="}}`)
		expectMessage(t, conn, `"created":true`)
		sendText(t, conn, `{"create_request":{"key":"Yg=="}}`)
		expectMessage(t, conn, `"cancel_reason":"rpcerror:code=PermissionDenied`)
	}
}

func TestAuthenticate_IssuesAndAcceptsJWT(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(path, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	jwt, err := auth.ParseTokenSetting("jwt,sign-method=HS256,priv-key=" + path)
	if err != nil {
		t.Fatal(err)
	}
	s := startServer(t, func(c *Config) { c.JWT = jwt })
	s.enableAuth(t)
	conn := s.dial(t)
	alice := withToken(t.Context(), logIn(t, conn, "alice"))
	wantStatus(t, "alice, hers", putKey(alice, conn, "a"), nil)
	if _, err := s.client(t).RoleAdd(t.Context(), "another"); err != nil {
		t.Fatal(err)
	}
	wantStatus(t, "by older rules", putKey(alice, conn, "a"), rpctypes.ErrGRPCAuthOldRevision)
	wantStatus(t, "a simple token", putKey(withToken(t.Context(), "x.1"), conn, "a"), rpctypes.ErrGRPCInvalidAuthToken)
}

// BenchmarkAuthenticate measures how long a get takes while 200 clients log in
// at once, with the default bcrypt cost.
//
//	go test ./daemon/api -run '^$' -bench Authenticate -benchtime 1x
func BenchmarkAuthenticate(b *testing.B) {
	const clients = 200
	for name, user := range map[string]func(i int) string{
		"a user each": func(i int) string { return fmt.Sprint("user", i) },
		"one user":    func(int) string { return "user0" },
	} {
		b.Run(name, func(b *testing.B) {
			s := startServer(b, func(c *Config) { c.Passwords = auth.NewPasswords(auth.DefaultCost) })
			conn := s.dial(b)
			s.addUsers(b, clients)
			for range b.N {
				alone := gets(b, conn, func(n int) bool { return n < 1000 })
				done := make(chan struct{})
				var logins sync.WaitGroup
				began := time.Now()
				for i := range clients {
					logins.Go(func() {
						_, err := pb.NewAuthClient(conn).Authenticate(b.Context(), &pb.AuthenticateRequest{Name: user(i), Password: "word"})
						if err != nil {
							b.Error(err)
						}
					})
				}
				go func() { logins.Wait(); close(done) }()
				beside := gets(b, conn, func(n int) bool {
					select {
					case <-done:
						return n == 0
					default:
						return true
					}
				})
				b.ReportMetric(time.Since(began).Seconds(), "s/200-logins")
				for what, took := range map[string][]time.Duration{"alone": alone, "beside": beside} {
					b.ReportMetric(float64(took[len(took)/2].Microseconds()), "µs/get-median-"+what)
					b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "µs/get-99%-"+what)
				}
			}
		})
	}
}

// gets returns the sorted durations of gets, which it repeats while more
// returns true.
func gets(b *testing.B, conn *grpc.ClientConn, more func(n int) bool) []time.Duration {
	b.Helper()
	var took []time.Duration
	for more(len(took)) {
		began := time.Now()
		if _, err := pb.NewKVClient(conn).Range(b.Context(), &pb.RangeRequest{Key: []byte("a")}); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(began))
	}
	slices.Sort(took)
	return took
}

// addUsers creates users with the same hash: this benchmark does not measure
// hashing new passwords.
func (s *testServer) addUsers(b *testing.B, n int) {
	b.Helper()
	root := state.Identity{Root: true}
	r := &pb.AuthUserAddRequest{Password: "word"}
	if err := s.services.auth.hashPassword(b.Context(), s.callFrom(b, root), &r.Password, &r.HashedPassword); err != nil {
		b.Fatal(err)
	}
	for i := range n {
		r.Name = fmt.Sprint("user", i)
		s.apply(b, state.AuthCommand(root, r))
	}
	for _, r := range []proto.Message{
		&pb.AuthUserAddRequest{Name: "root", Options: &authpb.UserAddOptions{NoPassword: true}}, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}, &pb.AuthEnableRequest{},
	} {
		s.apply(b, state.AuthCommand(root, r))
	}
}
