// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/raft"
)

// Everything that could keep a server from stopping is open: streams, a health
// watch, an idle connection, one that sends nothing, and a watch through the
// gateway.
func TestDrain_EndsAllConnectionsInTime(t *testing.T) {
	s := startServer(t, nil)
	conn := s.dial(t)
	watch, err := pb.NewWatchClient(conn).Watch(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := watch.Send(watchCreate(&pb.WatchCreateRequest{Key: []byte("k")})); err != nil {
		t.Fatal(err)
	}
	if _, err := watch.Recv(); err != nil {
		t.Fatal(err)
	}
	alive, err := pb.NewLeaseClient(conn).LeaseKeepAlive(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	health, err := healthpb.NewHealthClient(conn).Watch(t.Context(), &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if reported, err := health.Recv(); err != nil || reported.Status != healthpb.HealthCheckResponse_SERVING {
		t.Fatalf("got %v, %v", reported, err)
	}
	silent, err := net.Dial("unix", s.socket)
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	response, err := s.web(t).Post("http://cleat/v3/watch", "application/json", strings.NewReader(`{"create_request":{"key":"Zm9v"}}`))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	began := time.Now()
	s.Stop(context.Background())
	if took := time.Since(began); took >= stopTimeout {
		t.Errorf("stopping took %v, so something was cancelled", took)
	}
	if _, err := watch.Recv(); err == nil || err.Error() != rpctypes.ErrGRPCStopped.Error() {
		t.Errorf("watch ended with %v", err)
	}
	if _, err := alive.Recv(); err == nil || err.Error() != rpctypes.ErrGRPCStopped.Error() {
		t.Errorf("keep-alive ended with %v", err)
	}
	if reported, err := health.Recv(); err != nil || reported.Status != healthpb.HealthCheckResponse_NOT_SERVING {
		t.Errorf("health reported %v, %v", reported, err)
	}
	if _, err := net.Dial("unix", s.socket); err == nil {
		t.Error("the socket still accepts")
	}
	late := listenSocket(t)
	if err := s.ServeSocket(late); err != nil {
		t.Errorf("a listener after Stop: %v", err)
	}
	if _, err := net.Dial("unix", late.Addr().String()); err == nil {
		t.Error("a listener accepts after Stop")
	}
	s.Stop(context.Background()) // a second Stop does nothing
}

func listenSocket(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("unix", t.TempDir()+"/s")
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestDrain_WaitsForRunningWrite(t *testing.T) {
	s := startServer(t, nil)
	client := pb.NewKVClient(s.dial(t))
	held, release := make(chan struct{}), make(chan struct{})
	s.node.fail(nodeFaults{hold: func(context.Context) error {
		close(held)
		<-release
		return nil
	}})
	ended := make(chan error, 1)
	go func() {
		_, err := client.Put(context.Background(), &pb.PutRequest{Key: []byte("k")})
		ended <- err
	}()
	<-held
	stopped := make(chan struct{})
	go func() {
		s.Stop(context.Background())
		close(stopped)
	}()
	eventually(t, func() error {
		if !s.listeners.Closed() {
			return fmt.Errorf("not stopping yet")
		}
		return nil
	})
	close(release)
	if err := <-ended; err != nil {
		t.Errorf("the write ended with %v", err)
	}
	<-stopped
}

func TestDrain_CancelsHangingWrite(t *testing.T) {
	s := startServer(t, nil)
	client := pb.NewKVClient(s.dial(t))
	held := make(chan struct{})
	s.node.fail(nodeFaults{hold: func(ctx context.Context) error {
		close(held)
		<-ctx.Done()
		return fmt.Errorf("%w: %w", raft.ErrUnknown, ctx.Err())
	}})
	ended := make(chan error, 1)
	go func() {
		_, err := client.Put(context.Background(), &pb.PutRequest{Key: []byte("k")})
		ended <- err
	}()
	<-held
	soon, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	s.Stop(soon)
	if err := <-ended; status.Code(err) != codes.Unavailable {
		t.Errorf("the write ended with %v", err)
	}
}

// countingListener counts accepted connections.
type countingListener struct {
	net.Listener
	in atomic.Int64
}

func (l *countingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil {
		l.in.Add(1)
	}
	return c, err
}

// The kernel cannot give an accepted connection to the next process, so the
// server answers it, even if the request arrives only after Stop was called. A
// gRPC client may get GOAWAY before its first call: it then connects again by
// itself, to the next process.
func TestDrain_ServesAcceptedConnections(t *testing.T) {
	ca := newAuthority(t)
	bundle := ca.clientConfig(ca.issue(t, "alice", time.Now().Add(time.Hour)))
	bundle.ServerName = "127.0.0.1"
	type dialer = func(context.Context, string) (net.Conn, error)
	askGRPC := func(ctx context.Context, dial dialer, trust *tls.Config) error {
		how := insecure.NewCredentials()
		if trust != nil {
			how = credentials.NewTLS(trust)
		}
		conn, err := grpc.NewClient("passthrough:///127.0.0.1", grpc.WithContextDialer(dial), grpc.WithTransportCredentials(how))
		if err != nil {
			return err
		}
		defer conn.Close()
		_, err = pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")})
		return err
	}
	for name, ask := range map[string]func(ctx context.Context, dial dialer, trust *tls.Config) error{
		"over HTTP/1.1": func(ctx context.Context, dial dialer, trust *tls.Config) error {
			raw, err := dial(ctx, "")
			if err != nil {
				return err
			}
			defer raw.Close()
			if trust != nil {
				raw = tls.Client(raw, trust)
			}
			client := http.Client{Transport: &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) { return raw, nil }}}
			r, err := client.Get("http://cleat/version")
			if err != nil {
				return err
			}
			defer r.Body.Close()
			if text, err := io.ReadAll(r.Body); err != nil || r.StatusCode != http.StatusOK {
				return fmt.Errorf("%s %q %w", r.Status, text, err)
			}
			return nil
		},
		"over gRPC": askGRPC,
		"over gRPC through net/http": func(ctx context.Context, dial dialer, trust *tls.Config) error {
			if trust != nil {
				trust = trust.Clone()
				trust.NextProtos = []string{"h2", "http/1.1"}
			}
			return askGRPC(ctx, dial, trust)
		},
	} {
		for _, network := range []string{"unix", "tcp"} {
			t.Run(name+" at "+network, func(t *testing.T) {
				s := startServer(t, nil)
				s.silentTimeout = stopTimeout
				s.handshakeTimeout = stopTimeout
				inner, err := net.Listen(network, map[string]string{"unix": t.TempDir() + "/s", "tcp": "127.0.0.1:0"}[network])
				if err != nil {
					t.Fatal(err)
				}
				l, trust := &countingListener{Listener: inner}, bundle
				if network == "unix" {
					trust = nil
					s.serve(t, func() error { return s.ServeSocket(l) })
				} else {
					s.serve(t, func() error { return s.ServeTLS(l, ca.serverConfig(t)) })
				}
				next := startServer(t, nil)
				after := map[string]string{"unix": next.socket, "tcp": startTLS(t, next, ca.serverConfig(t))}[network]
				stopped := make(chan struct{})
				comeIn := func(ctx context.Context, _ string) (net.Conn, error) {
					if s.listeners.Closed() {
						return net.Dial(network, after)
					}
					c, err := net.Dial(network, inner.Addr().String())
					if err != nil {
						return nil, err
					}
					eventually(t, func() error {
						if l.in.Load() == 0 {
							return errors.New("no connection was accepted yet")
						}
						return nil
					})
					go func() {
						defer close(stopped)
						s.Stop(context.Background())
					}()
					eventually(t, func() error {
						if !s.listeners.Closed() {
							return errors.New("not stopping yet")
						}
						return nil
					})
					return c, nil
				}
				if err := ask(t.Context(), comeIn, trust); err != nil {
					t.Error(err)
				}
				<-stopped
			})
		}
	}
}
