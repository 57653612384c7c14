// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// startMetrics starts a metrics listener and returns its address.
func startMetrics(t *testing.T, s *testServer) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s.serve(t, func() error { return s.ServeMetrics(l) })
	return l.Addr().String()
}

func TestMetricsListener_ServesOnlyHealthAndMetrics(t *testing.T) {
	s := startServer(t, nil)
	address := startMetrics(t, s)
	for _, protocols := range []*http.Protocols{nil, http2Only()} {
		transport := &http.Transport{Protocols: protocols}
		web := &http.Client{Transport: transport}
		for _, c := range []struct {
			method, path string
			code         int
			body         string
		}{
			{"GET", "/health", 200, `{"health":"true","reason":""}`},
			{"OPTIONS", "/health", 200, `{"health":"true","reason":""}`},
			{"POST", "/health", 405, "Method Not Allowed\n"},
			{"GET", "/livez", 200, "ok\n"},
			{"GET", "/readyz", 200, "ok\n"},
			{"GET", "/readyz/linearizable_read", 200, "ok\n"},
			{"GET", "/metrics", 200, "etcd_server_health_success"},
			{"GET", "/", 404, ""},
			{"GET", "/version", 404, ""},
			{"GET", "/debug/vars", 404, ""},
			{"GET", "/debug/pprof/", 404, ""},
			{"POST", "/v3/kv/range", 404, ""},
			{"POST", "/v3beta/kv/range", 404, ""},
		} {
			r, err := http.NewRequestWithContext(t.Context(), c.method, "http://"+address+c.path, nil)
			if err != nil {
				t.Fatal(err)
			}
			response, err := web.Do(r)
			if code, body := statusAndBody(t, response, err); code != c.code || !strings.Contains(body, c.body) {
				t.Errorf("%s %s over %s: got %d %.100q, want %d %q", c.method, c.path, response.Proto, code, body, c.code, c.body)
			}
		}
		transport.CloseIdleConnections()
	}
}

func http2Only() *http.Protocols {
	p := new(http.Protocols)
	p.SetUnencryptedHTTP2(true)
	return p
}

func TestMetricsListener_ServesOnlyGRPCHealth(t *testing.T) {
	s := startServer(t, nil)
	conn, err := grpc.NewClient(startMetrics(t, s), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	client := healthpb.NewHealthClient(conn)
	if r, err := client.Check(ctx, &healthpb.HealthCheckRequest{}); err != nil || r.Status != healthpb.HealthCheckResponse_SERVING {
		t.Errorf("health: %v, %v", r, err)
	}
	if _, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte("k")}); status.Code(err) != codes.Unimplemented {
		t.Errorf("a read: %v", err)
	}
	if _, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}); status.Code(err) != codes.Unimplemented {
		t.Errorf("status: %v", err)
	}

	watch, err := client.Watch(ctx, &healthpb.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if r, err := watch.Recv(); err != nil || r.Status != healthpb.HealthCheckResponse_SERVING {
		t.Fatalf("the health watch got %v, %v", r, err)
	}
	began := time.Now()
	s.Stop(context.Background())
	if took := time.Since(began); took >= stopTimeout {
		t.Errorf("stopping took %v, so something was cancelled", took)
	}
	for {
		if _, err := watch.Recv(); err != nil {
			break // at the latest with the server
		}
	}
}
