// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/daemon/api/recipe"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// startOnNetwork returns a server with a TLS listener, its address, and a client's configuration.
func startOnNetwork(t *testing.T, initial Standing) (*testServer, string, *tls.Config) {
	ours := newAuthority(t)
	s := startServer(t, func(c *Config) { c.Standing = initial })
	return s, startTLS(t, s, ours.serverConfig(t)), ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
}

// awaitServer returns nil if the server speaks on a new gRPC connection.
func awaitServer(t *testing.T, address string, config *tls.Config) error {
	t.Helper()
	config = config.Clone()
	config.NextProtos = []string{"h2"}
	conn, err := tls.Dial("tcp", address, config)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(testprocess.Timeout))
	_, err = conn.Read(make([]byte, 1))
	return err
}

func TestStanding_RefusesGRPCConnectionsAtTheHandshake(t *testing.T) {
	for _, standing := range []Standing{Behind, Superseded} {
		s, address, config := startOnNetwork(t, standing)
		if err := awaitServer(t, address, config); !errors.Is(err, io.EOF) {
			t.Errorf("standing %d: %v", standing, err)
		}
		s.SetStanding(Serving)
		if err := awaitServer(t, address, config); err != nil {
			t.Errorf("after standing %d: %v", standing, err)
		}
	}
}

func TestStanding_ClosesOpenConnectionsAndTheirStreams(t *testing.T) {
	s, address, config := startOnNetwork(t, Serving)
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")}); err != nil {
		t.Fatal(err)
	}
	watch := watchOver(t, address, config)

	s.SetStanding(Behind)
	if _, err := watch.Recv(); status.Code(err) != codes.Unavailable {
		t.Errorf("the watch ends with %v", err)
	}
	if !conn.WaitForStateChange(ctx, connectivity.Ready) {
		t.Error("an idle connection stays ready")
	}
}

// The member would not notice that the waiter has got the lock, and so block all others.
func TestStanding_EndsTheWaitForALock(t *testing.T) {
	s, address, config := startOnNetwork(t, Serving)
	locks := recipe.NewLockClient(clientOver(t, address, config).ActiveConnection())
	lock := func() (*recipe.LockResponse, error) {
		return locks.Lock(t.Context(), &recipe.LockRequest{Name: []byte("l")})
	}
	if _, err := lock(); err != nil {
		t.Fatal(err)
	}
	waits := inBackground(lock)
	if err := s.store.Wait(t.Context(), 3); err != nil { // the second contender's key
		t.Fatal(err)
	}
	s.SetStanding(Behind)
	if err := <-waits; status.Code(err) != codes.Unavailable {
		t.Errorf("got %v", err)
	}
	if left, err := s.store.Range(kv.Range{Key: []byte("l/"), End: []byte("l0")}, kv.ReadOptions{}); err != nil || left.Count != 1 {
		t.Errorf("%d contenders' keys, %v", left.Count, err)
	}
}

// The rule that the others serve: etcd's client, which repeats no write, avoids the member.
func TestStanding_AClientWithAnotherEndpointFailsNoWrite(t *testing.T) {
	ours := newAuthority(t)
	behind := startServer(t, func(c *Config) { c.Standing = Behind })
	good := startTLS(t, startServer(t, nil), ours.serverConfig(t))
	c := clientOver(t, good, ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour))))
	c.SetEndpoints("https://"+startTLS(t, behind, ours.serverConfig(t)), "https://"+good)
	for i := range 200 {
		if _, err := c.Put(t.Context(), "k", "v"); err != nil {
			t.Fatalf("put %d: %v", i, err)
		}
	}
}

func TestStanding_RefusesJSONAndServesProbesAndTheSocket(t *testing.T) {
	s, address, config := startOnNetwork(t, Serving)
	transport := &http.Transport{TLSClientConfig: config}
	defer transport.CloseIdleConnections()
	web := &http.Client{Transport: transport, Timeout: testprocess.Timeout}
	expect := func(path string, wantCode int, want string) {
		t.Helper()
		method, request := http.MethodGet, ""
		if strings.HasPrefix(path, "/v3/") {
			method, request = http.MethodPost, `{"key":"aw=="}`
		}
		r, _ := http.NewRequest(method, "https://"+address+path, strings.NewReader(request))
		response, err := web.Do(r)
		if code, body := statusAndBody(t, response, err); code != wantCode || !strings.Contains(body, want) {
			t.Errorf("%s: %d: %.200s", path, code, body)
		}
	}
	expect("/v3/kv/put", http.StatusOK, "revision")

	s.SetStanding(Behind)
	expect("/v3/kv/put", http.StatusServiceUnavailable, `"code":14`)
	expect("/v3/kv/range", http.StatusServiceUnavailable, "far behind")
	expect("/v3/cluster/member/list", http.StatusServiceUnavailable, "far behind") // cleatctl prints this
	expect("/health", http.StatusServiceUnavailable, "far behind")
	expect("/readyz", http.StatusServiceUnavailable, "far behind")
	expect("/livez", http.StatusOK, "ok")
	expect("/health?serializable=true", http.StatusOK, `"health":"true"`)
	expect("/metrics", http.StatusOK, "grpc_server_started_total")
	useKV(t, s.client(t))
	if code, body := s.post(t, "/v3/kv/range", `{"key":"eA=="}`); code != http.StatusOK {
		t.Errorf("JSON on the socket: %d: %s", code, body)
	}

	s.SetStanding(Serving)
	expect("/v3/kv/put", http.StatusOK, "revision")
	expect("/health", http.StatusOK, `"health":"true"`)
}

func TestStanding_AClientWaitsWhileItIsUndecided(t *testing.T) {
	for _, next := range []Standing{Serving, Behind, Undecided} {
		t.Run(fmt.Sprint(next), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, result := newStanding(Undecided), make(chan error, 1)
				go func() { result <- s.awaitRefusal(t.Context()) }()
				synctest.Wait()
				if len(result) > 0 {
					t.Fatalf("it did not wait: %v", <-result)
				}
				if next != Undecided {
					s.set(next)
				}
				if err := <-result; !errors.Is(err, standingErrors[next]) {
					t.Errorf("got %v", err)
				}
			})
		})
	}
}
