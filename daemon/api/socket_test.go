// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// TestMain lets the test binary call the socket in CLEAT_TEST_CALL, so that
// tests can call as another user.
func TestMain(m *testing.M) {
	path := os.Getenv("CLEAT_TEST_CALL")
	if path == "" {
		os.Exit(m.Run())
	}
	if err := callSocket(path); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// callSocket sends one request over gRPC, then one over HTTP/1.1.
func callSocket(path string) error {
	ctx, cancel := context.WithTimeout(context.Background(), testprocess.Timeout)
	defer cancel()
	conn, err := grpc.NewClient("unix:"+path, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return err
	}
	defer conn.Close()
	if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")}); err != nil {
		return err
	}
	web := &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", path)
	}}}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://cleat/version", nil)
	if err != nil {
		return err
	}
	response, err := web.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("HTTP: %s", response.Status)
	}
	return nil
}

// callAs calls the socket as another user, or as the current one if who is nil.
// It runs the binary through /proc/self/exe, because that user may have no
// access to its directory.
func callAs(t *testing.T, socket string, who *syscall.Credential) {
	t.Helper()
	for dir := filepath.Dir(socket); who != nil && dir != filepath.Clean(os.TempDir()) && dir != "/"; dir = filepath.Dir(dir) {
		if err := os.Chmod(dir, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Chmod(socket, 0o666); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "CLEAT_TEST_CALL="+socket)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: who}
	if said, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("call as %+v: %v: %s", who, err, said)
	}
}

func TestSocket_IdentifiesCaller(t *testing.T) {
	expectCaller(t, nil, uint32(os.Getuid()), append([]uint32{uint32(os.Getgid())}, groupsOfThisProcess(t)...))
}

// expectCaller calls a new server as who, and checks the user and groups that it sees.
func expectCaller(t *testing.T, who *syscall.Credential, uid uint32, gids []uint32) {
	t.Helper()
	type user struct {
		uid  uint32
		gids []uint32
	}
	callers := make(chan user, 2)
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uid uint32, gids []uint32) (state.Identity, error) {
			callers <- user{uid, gids}
			return state.Identity{Name: "me"}, nil
		}
	})
	callAs(t, s.socket, who)
	for _, protocol := range []string{"gRPC", "HTTP"} {
		if got := <-callers; got.uid != uid || !slices.Equal(got.gids, gids) {
			t.Errorf("%s: got %+v, want %+v", protocol, got, user{uid, gids})
		}
	}
}

func groupsOfThisProcess(t *testing.T) []uint32 {
	t.Helper()
	groups, err := os.Getgroups()
	if err != nil {
		t.Fatal(err)
	}
	out := make([]uint32, len(groups))
	for i, g := range groups {
		out[i] = uint32(g)
	}
	return out
}

func TestSocket_RefusalTellsWhatToTry(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) {
			return state.Identity{}, errors.New("join group cleat and log in again")
		}
	})
	conn := s.dial(t)
	_, unary := pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
	_, health := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
	_, streamed := rangeStream(t, conn, &pb.RangeRequest{Key: []byte("k")})
	for name, err := range map[string]error{"unary": unary, "health": health, "stream": streamed} {
		if status.Code(err) != codes.PermissionDenied || !namesUID(err.Error()) {
			t.Errorf("%s: got %v", name, err)
		}
	}
	for _, path := range []string{"/health", "/v3/kv/range", "/metrics", "/nowhere"} {
		if code, body := s.get(t, path); code != 403 || !namesUID(body) {
			t.Errorf("%s: got %d: %s", path, code, body)
		}
	}
	if s.store.Revision() != 1 {
		t.Error("an unauthorized caller could write")
	}
}

func namesUID(text string) bool {
	return strings.Contains(text, "cleat: uid 0 may not use this socket: join group cleat") ||
		(os.Getuid() != 0 && strings.Contains(text, "may not use this socket: join group cleat"))
}

func rangeStream(t *testing.T, conn *grpc.ClientConn, r *pb.RangeRequest) ([]*pb.RangeResponse, error) {
	t.Helper()
	stream, err := pb.NewKVClient(conn).RangeStream(t.Context(), r)
	if err != nil {
		return nil, err
	}
	var out []*pb.RangeResponse
	for {
		response, err := stream.Recv()
		if err != nil {
			return out, err
		}
		out = append(out, response.RangeResponse)
	}
}

// adminService stands for the services that the daemon registers.
var adminService = grpc.ServiceDesc{
	ServiceName: "test.Admin",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{{MethodName: "Do", Handler: func(srv any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		var r pb.PutRequest
		if err := decode(&r); err != nil {
			return nil, err
		}
		info := &grpc.UnaryServerInfo{Server: srv, FullMethod: "/test.Admin/Do"}
		return intercept(ctx, &r, info, func(context.Context, any) (any, error) { return &pb.PutResponse{}, nil })
	}}},
}

func TestSocket_AdminServicesAreForRoot(t *testing.T) {
	for _, c := range []struct {
		identity state.Identity
		want     codes.Code
	}{
		{state.Identity{Root: true}, codes.OK},
		{state.Identity{Name: "alice"}, codes.PermissionDenied},
	} {
		s := startServer(t, func(config *Config) {
			config.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return c.identity, nil }
			config.RegisterAdmin = func(r grpc.ServiceRegistrar) { r.RegisterService(&adminService, nil) }
		})
		err := s.dial(t).Invoke(t.Context(), "/test.Admin/Do", &pb.PutRequest{}, &pb.PutResponse{})
		if status.Code(err) != c.want {
			t.Errorf("%+v: got %v, want %v", c.identity, err, c.want)
		}
	}
}

func TestSocket_ClosesOtherConnections(t *testing.T) {
	s := startServer(t, nil)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.serve(t, func() error { return s.ServeSocket(l) })
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Read(make([]byte, 1)); err == nil {
		t.Fatal("a connection without peer credentials was served")
	}
}
