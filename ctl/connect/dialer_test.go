// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/dns/dnsmessage"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

// inAction calls action as a command is called, with the global flags of a command line.
func inAction(t *testing.T, line []string, action func(*cli.Context)) {
	t.Helper()
	app := &cli.App{Flags: cmdline.GlobalFlags(), Before: cmdline.ApplyEnvironment, DisableSliceFlagSeparator: true}
	app.Action = func(c *cli.Context) error { action(c); return nil }
	if err := app.Run(append([]string{"cleatctl"}, line...)); err != nil {
		t.Fatal(err)
	}
}

// choose returns the dialer that a command line selects.
func choose(t *testing.T, line ...string) (d Dialer, err error) {
	t.Helper()
	inAction(t, line, func(c *cli.Context) { d, err = Choose(c) })
	return d, err
}

func TestDialer_UsesTheStrongestSetting(t *testing.T) {
	t.Setenv("ETCDCTL_ENDPOINTS", "etcd:2379, etcd:2380")
	if d, err := choose(t); err != nil || strings.Join(d.Endpoints, " ") != "etcd:2379 etcd:2380" || d.Socket != "" {
		t.Errorf("ETCDCTL_ENDPOINTS alone: got %+v, %v", d, err)
	}
	t.Setenv("CLEATCTL_SOCKET", "/ours.sock")
	if d, err := choose(t); err != nil || d.Socket != "/ours.sock" || d.Endpoints[0] != "unix:///ours.sock" {
		t.Errorf("with CLEATCTL_SOCKET: got %+v, %v", d, err)
	}
	if d, err := choose(t, "--endpoints", "line:1"); err != nil || d.Socket != "" || d.Endpoints[0] != "line:1" {
		t.Errorf("with --endpoints: got %+v, %v", d, err)
	}
	if d, err := choose(t, "--socket=/line.sock"); err != nil || d.Socket != "/line.sock" {
		t.Errorf("with --socket: got %+v, %v", d, err)
	}
	t.Setenv("CLEATCTL_ENDPOINTS", "ours:1")
	if d, err := choose(t); err == nil {
		t.Errorf("with both variables of ours: got %+v, want a refusal", d)
	}
}

func TestIdentity_RefusesAnEmptyPassword(t *testing.T) {
	ctltest.OwnContexts(t)
	makeContext(t, "prod", "carol", time.Hour, "127.0.0.1:1")
	o := &ctltest.Admin{Reports: &admin.StatusResponse{}}
	socket := o.Open(t)
	for _, c := range []struct {
		name, variable, value string
		line                  []string
	}{
		{name: "flag", line: []string{"status", "--socket", socket, "--user", "alice:"}},
		{name: "flag without a name", line: []string{"status", "--socket", socket, "--user", ":secret"}},
		{name: "password flag", line: []string{"status", "--socket", socket, "--user", "alice", "--password", ""}},
		{name: "CLEATCTL_USER", variable: "CLEATCTL_USER", value: "alice:", line: []string{"status", "--socket", socket}},
		{name: "ETCDCTL_USER", variable: "ETCDCTL_USER", value: "alice:", line: []string{"status", "--socket", socket}},
		{name: "context", line: []string{"get", "k", "--context", "prod", "--user", "alice:"}},
		{name: "destination", line: []string{"make-mirror", "unix://" + socket, "--socket", socket, "--dest-user", "alice:"}},
		{name: "destination's password flag", line: []string{"make-mirror", "unix://" + socket, "--socket", socket, "--dest-user", "alice", "--dest-password", ""}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.variable != "" {
				t.Setenv(c.variable, c.value)
			}
			code, stdout, stderr := ctltest.Run(t, c.line...)
			if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, "is a variable empty?") || strings.Contains(stderr, "secret") || o.Wanted != nil {
				t.Errorf("exit code %d, stdout %q, stderr %q, asked for %v", code, stdout, stderr, o.Wanted)
			}
		})
	}
}

func TestCommandLine_RefusesAnEmptyUserTokenOrTarget(t *testing.T) {
	ctltest.OwnContexts(t)
	o := &ctltest.Admin{Reports: &admin.StatusResponse{}}
	t.Setenv("CLEATCTL_SOCKET", o.Open(t))
	for _, line := range [][]string{
		{"status", "--user", ""},
		{"status", "--user="},
		{"status", "--auth-jwt-token", ""},
		{"status", "--auth-jwt-token", "", "--user", "alice:secret"},
		{"status", "--context", ""},
		{"status", "--socket", ""},
		{"make-mirror", "unix:///none.sock", "--dest-user", ""},
		{"make-mirror", "unix:///none.sock", "--dest-user", "", "--dest-password", "secret"},
	} {
		code, stdout, stderr := ctltest.Run(t, line...)
		if code != cmdline.ExitUsage || stdout != "" || !strings.Contains(stderr, " is empty: is a variable empty?") || o.Wanted != nil {
			t.Errorf("%q: exit code %d, stdout %q, stderr %q, asked for %v", line, code, stdout, stderr, o.Wanted)
		}
	}
	for _, variable := range []string{"CLEATCTL_USER", "CLEATCTL_AUTH_JWT_TOKEN", "ETCDCTL_USER", "CLEATCTL_CONTEXT"} {
		t.Setenv(variable, "")
	}
	if code, _, stderr := ctltest.Run(t, "status"); o.Wanted == nil {
		t.Errorf("with empty variables: exit code %d, stderr %q", code, stderr)
	}
}

func TestDialer_AcceptsASocketAsEndpoint(t *testing.T) {
	d, err := choose(t, "--endpoints=unix:///a/b.sock")
	if err != nil || d.Socket != "/a/b.sock" {
		t.Fatalf("got %+v, %v", d, err)
	}
}

func TestSocket_ErrorsSayWhatToDo(t *testing.T) {
	dir := t.TempDir()
	dead := filepath.Join(dir, "dead.sock")
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: dead})
	if err != nil {
		t.Fatal(err)
	}
	listener.SetUnlinkOnClose(false)
	listener.Close()

	long := "/" + strings.Repeat("x", 107)
	for _, c := range []struct{ path, want string }{
		{long, fmt.Sprintf("the socket path %q has 108 bytes; the kernel allows at most 107", long)},
		{filepath.Join(dir, "none.sock"), "the socket " + filepath.Join(dir, "none.sock") + " does not exist: start the member with systemctl start cleatd"},
		{dead, "the member is not running, as nothing listens on " + dead},
	} {
		code, stdout, stderr := ctltest.Run(t, "get", "a", "--socket", c.path)
		if code != cmdline.ExitFailed || stdout != "" || !strings.HasPrefix(stderr, "cleatctl: "+c.want) {
			t.Errorf("%s: exit code %d, stdout %q, stderr %q", c.path, code, stdout, stderr)
		}
	}
}

func TestSocket_PermissionDeniedNamesTheGroup(t *testing.T) {
	path := (&ctltest.Admin{}).Open(t)
	if err := os.Chmod(path, 0); err != nil {
		t.Fatal(err)
	}
	// Root is never refused, so access files as the user nobody.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	before, _ := unix.SetfsuidRetUid(65534)
	code, _, stderr := ctltest.Run(t, "get", "k", "--socket", path)
	_, _ = unix.SetfsuidRetUid(before)
	want := "cleatctl: permission denied on " + path + ": run as root; to admit an application, see cleatctl agent add --help; " +
		"to admit an administrator, run usermod -aG cleat USER, and log in again\n"
	if code != cmdline.ExitFailed || stderr != want {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
}

func TestSocket_SearchPaths(t *testing.T) {
	t.Setenv("XDG_RUNTIME_DIR", "/run/user/7")
	if got := cmdline.SocketPaths(); len(got) != 2 || got[0] != "/run/cleat/cleat.sock" || got[1] != "/run/user/7/cleat/cleat.sock" {
		t.Fatalf("got %q", got)
	}
	second := filepath.Join(t.TempDir(), "cleat.sock")
	if err := os.WriteFile(second, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if got, ok := FindSocket([]string{"/nowhere/cleat.sock", second}); !ok || got != second {
		t.Errorf("got %q, %v", got, ok)
	}
	if got, ok := FindSocket([]string{"/nowhere/a", "/nowhere/b"}); ok {
		t.Errorf("got %q", got)
	}
}

// Only on Linux does the error suggest to start a member.
func TestSocket_MissingNamesTheAlternatives(t *testing.T) {
	for _, c := range []struct{ system, only, want string }{
		{"linux", "", "no socket at /nowhere/a or /nowhere/b): start one with systemctl start cleatd"},
		{"linux", "invite", "start one with systemctl start cleatd"},
		{"darwin", "", "members run on Linux: connect to one with --endpoints HOST:PORT"},
		{"windows", "invite", "invite only works through the Unix socket of a member, and members run on Linux: run it there"},
	} {
		if got := errNoSocket(c.system, []string{"/nowhere/a", "/nowhere/b"}, c.only); !strings.Contains(got.Error(), c.want) {
			t.Errorf("%s, %q: %v", c.system, c.only, got)
		}
	}
}

func TestDialer_ReportsARefusedConnection(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := listener.Addr().String()
	listener.Close()
	code, _, stderr := ctltest.Run(t, "get", "a", "--endpoints", address, "--dial-timeout=100ms")
	if code != cmdline.ExitFailed || !strings.Contains(stderr, "connect to "+address) || !strings.Contains(stderr, "connection refused") {
		t.Fatalf("exit code %d, stderr %s", code, stderr)
	}
}

// serving is a DNS server that knows these SRV records, each as "host:port".
func serving(t *testing.T, known map[string][]dnsmessage.SRVResource) *net.Resolver {
	t.Helper()
	conn, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		buffer := make([]byte, 1500)
		for {
			n, from, err := conn.ReadFrom(buffer)
			if errors.Is(err, net.ErrClosed) {
				return
			}
			var m dnsmessage.Message
			if err != nil || m.Unpack(buffer[:n]) != nil {
				continue
			}
			question := m.Questions[0]
			m.Response, m.Additionals = true, nil
			for _, each := range known[question.Name.String()] {
				m.Answers = append(m.Answers, dnsmessage.Resource{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Type: question.Type, Class: question.Class, TTL: 60}, Body: &each,
				})
			}
			if len(m.Answers) == 0 {
				m.RCode = dnsmessage.RCodeNameError
			}
			if packed, err := m.Pack(); err == nil {
				_, _ = conn.WriteTo(packed, from)
			}
		}
	}()
	t.Cleanup(func() { _ = conn.Close(); <-done })
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "udp", conn.LocalAddr().String())
	}}
}

func TestDiscovery_UsesEtcdsSRVRecords(t *testing.T) {
	host := func(name string) dnsmessage.SRVResource {
		return dnsmessage.SRVResource{Port: 2379, Target: dnsmessage.MustNewName(name)}
	}
	dns := serving(t, map[string][]dnsmessage.SRVResource{
		"_etcd-client-ssl._tcp.example.com.":      {host("one.example.com.")},
		"_etcd-client._tcp.example.com.":          {host("two.example.com.")},
		"_etcd-client-ssl-blue._tcp.example.com.": {host("three.example.com.")},
		"_etcd-client._tcp.example.net.":          {host("four.example.net.")},
	})
	for line, want := range map[string]string{
		"-d example.com": "https://one.example.com:2379 http://two.example.com:2379",
		"-d example.com --insecure-discovery=false": "https://one.example.com:2379",
		"-d example.com --discovery-srv-name blue":  "https://three.example.com:2379",
		"-d example.net --endpoints h:1":            "http://four.example.net:2379", // DNS is stronger, as in etcdctl
		"-d example.net --insecure-discovery=false": "",
		"-d example.org": "",
	} {
		var got []string
		var err error
		inAction(t, strings.Fields(line), func(c *cli.Context) { got, err = discover(c, dns) })
		if strings.Join(got, " ") != want || (err == nil) != (want != "") {
			t.Errorf("%s finds %q, %v; want %q", line, got, err, want)
		}
	}
}

func TestDialer_ReceivesLargeResponsesOfTheAdminServices(t *testing.T) {
	ctltest.OwnContexts(t)
	o := &ctltest.Admin{Reports: &admin.StatusResponse{Version: strings.Repeat("v", 5<<20)}}
	if _, stdout, stderr := ctltest.Run(t, "status", "--json", "--socket", o.Open(t)); len(stdout) < 5<<20 {
		t.Errorf("status printed %d bytes and %.200s", len(stdout), stderr)
	}
}

// breakingConn is a connection whose next write, once it is armed, waits and then fails.
type breakingConn struct {
	net.Conn
	armed         atomic.Bool
	blocked, fail chan struct{}
}

func (c *breakingConn) Write(b []byte) (int, error) {
	if !c.armed.Swap(false) {
		return c.Conn.Write(b)
	}
	close(c.blocked)
	<-c.fail
	return 0, io.ErrClosedPipe
}

// unseenStream returns a stream whose connection has broken before it wrote the headers.
// Its server responds to every request.
func unseenStream(t *testing.T, o grpc.DialOption) pb.Lease_LeaseKeepAliveClient {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		if err := s.RecvMsg(new(pb.LeaseKeepAliveRequest)); err != nil {
			return err
		}
		return s.SendMsg(new(pb.LeaseKeepAliveResponse))
	}))
	go func() { _ = server.Serve(l) }() // Stop ends it
	t.Cleanup(server.Stop)
	var last atomic.Pointer[breakingConn]
	conn, err := grpc.NewClient("passthrough:///cleat", o, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			c, err := net.Dial("tcp", l.Addr().String())
			last.Store(&breakingConn{Conn: c, blocked: make(chan struct{}), fail: make(chan struct{})})
			return last.Load(), err
		}))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	open := func() pb.Lease_LeaseKeepAliveClient {
		s, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	open() // connects
	c := last.Load()
	c.armed.Store(true)
	open() // causes a write
	<-c.blocked
	open() // gRPC notices the failure with these headers, and drops those behind them
	unseen, probe := open(), open()
	close(c.fail)
	_, _ = probe.Header() // returns when they are dropped
	_ = c.Close()
	return unseen
}

func TestWithoutRetry_FailedSendEndsTheStream(t *testing.T) {
	stream := unseenStream(t, grpc.WithChainStreamInterceptor(withoutRetry))
	sent := stream.Send(new(pb.LeaseKeepAliveRequest))
	if _, err := stream.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("sending returns %v, and receiving %v; want Unavailable", sent, err)
	}
}

func TestWithRenewalErrors_ARefusalBeforeTheSendKeepsItsReason(t *testing.T) {
	conn, err := grpc.NewClient("unix://"+(&ctltest.Admin{}).Open(t),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStreamInterceptor(withRenewalErrors))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	stream, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, _ = stream.Header() // it returns when the refusal has arrived
	sent := stream.Send(new(pb.LeaseKeepAliveRequest))
	if _, err := stream.Recv(); sent != nil || status.Code(err) != codes.Unimplemented {
		t.Errorf("sending returns %v, and receiving %v", sent, err)
	}
}

// The member may be older than cleatctl, or no cleat member.
func TestErrors_UnsupportedRequest(t *testing.T) {
	code, _, stderr := ctltest.Run(t, "get", "k", "--socket", (&ctltest.Admin{}).Open(t))
	if code != cmdline.ExitFailed || !strings.Contains(stderr, "the member does not support this request") {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
}
