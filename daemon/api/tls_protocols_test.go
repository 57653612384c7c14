// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/test/support/testprocess"
)

// A client that offers both protocols gets HTTP/2, as at etcd, and may send gRPC
// and other requests.
func TestTLS_ClientsThatOfferBothProtocols(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	fixed, _ := ours.serverConfig(t).GetConfigForClient(nil)
	for name, address := range map[string]string{"a configuration for each client": address, "a fixed one": startTLS(t, s, fixed)} {
		for _, offered := range [][]string{{"h2"}, {"h2", "http/1.1"}, {"http/1.1", "h2"}} {
			t.Run(fmt.Sprint(name, offered), func(t *testing.T) {
				config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
				config.NextProtos = offered
				useKV(t, clientOver(t, address, config))
				useHTTP2(t, address, config)
			})
		}
	}
}

// clientOver returns etcd's client over TLS.
func clientOver(t *testing.T, address string, config *tls.Config) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{"https://" + address}, TLS: config, DialTimeout: 10 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// useKV writes, reads, watches and is refused.
func useKV(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	value := strings.Repeat("v", 1<<20)
	put, err := c.Put(ctx, "k", value)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := c.Get(ctx, "k"); err != nil || len(got.Kvs) != 1 || string(got.Kvs[0].Value) != value {
		t.Fatalf("read: %v", err)
	}
	if r := <-c.Watch(ctx, "k", clientv3.WithRev(put.Header.Revision)); r.Err() != nil || len(r.Events) != 1 {
		t.Fatalf("watch: %d events, %v", len(r.Events), r.Err())
	}
	if _, err := c.Get(ctx, "k", clientv3.WithRev(1<<40)); !errors.Is(err, rpctypes.ErrFutureRev) {
		t.Fatalf("a future revision: %v", err)
	}
}

// useHTTP2 sends requests as curl does.
func useHTTP2(t *testing.T, address string, config *tls.Config) {
	t.Helper()
	if !slices.Contains(config.NextProtos, "http/1.1") {
		return // gRPC's own transport serves this connection
	}
	transport := &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	web := &http.Client{Transport: transport, Timeout: time.Minute}
	for path, want := range map[string]string{
		"/health": `"health":"true"`, "/version": `"etcdserver":"3.7.5"`, "/metrics": "grpc_server_started_total", "/v3/kv/range": `"kvs":[`,
	} {
		var response *http.Response
		var err error
		if strings.HasPrefix(path, "/v3/") {
			response, err = web.Post("https://"+address+path, "application/json", strings.NewReader(`{"key":"aw==","keys_only":true}`))
		} else {
			response, err = web.Get("https://" + address + path)
		}
		if code, body := statusAndBody(t, response, err); code != http.StatusOK || response.ProtoMajor != 2 || !strings.Contains(body, want) {
			t.Errorf("%s: %d over %s: %.200s", path, code, response.Proto, body)
		}
	}
}

// A client that offers only HTTP/1.1, or no protocol, gets that.
func TestTLS_HTTP1(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	for _, offered := range [][]string{nil, {"http/1.1"}} {
		config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
		config.NextProtos = offered
		web := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
		response, err := web.Get("https://" + address + "/version")
		if code, body := statusAndBody(t, response, err); code != http.StatusOK || response.ProtoMajor != 1 {
			t.Errorf("offered %q: %d over %s: %s", offered, code, response.Proto, body)
		}
		web.CloseIdleConnections()
	}
}

// Caddy and Traefik are built on this proxy, which offers both protocols and
// sends gRPC and other requests over the same connection.
func TestTLS_GRPCThroughReverseProxy(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	address := startTLS(t, s, ours.serverConfig(t))
	transport := &http.Transport{TLSClientConfig: ours.clientConfig(ours.issue(t, "proxy", time.Now().Add(time.Hour))), ForceAttemptHTTP2: true}
	t.Cleanup(transport.CloseIdleConnections)
	proxy := httptest.NewUnstartedServer(&httputil.ReverseProxy{
		Rewrite:   func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "https", Host: address}) },
		Transport: transport, FlushInterval: -1,
	})
	proxy.EnableHTTP2 = true
	proxy.TLS = &tls.Config{Certificates: []tls.Certificate{ours.issue(t, "proxy", time.Now().Add(time.Hour))}}
	proxy.StartTLS()
	t.Cleanup(proxy.Close)
	config := ours.clientConfig()
	config.NextProtos = []string{"h2", "http/1.1"}
	useKV(t, clientOver(t, proxy.Listener.Addr().String(), config))
	useHTTP2(t, proxy.Listener.Addr().String(), config)
}

// A raised limit applies to clients that are served through net/http, too, and
// Stop ends their streams in time.
func TestTLS_LimitsAndStopReachBothProtocols(t *testing.T) {
	ours := newAuthority(t)
	s := startServer(t, nil)
	config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
	config.NextProtos = []string{"h2", "http/1.1"}
	address := startTLS(t, s, ours.serverConfig(t))
	watch := watchOver(t, address, config)
	c := clientOver(t, address, config)
	large := strings.Repeat("x", 3<<20)
	kv := pb.NewKVClient(c.ActiveConnection())
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: []byte(large)}); status.Code(err) != codes.ResourceExhausted {
		t.Errorf("above the limit: %v", err)
	}
	l := *s.replica.limits.Load()
	l.MaxRequestBytes = 4 << 20
	s.SetLimits(l)
	if _, err := kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: []byte(large)}); err != nil {
		t.Errorf("below the raised limit: %v", err)
	}
	if r, err := watch.Recv(); err != nil || len(r.Events) != 1 {
		t.Errorf("the running watch got %v", err)
	}
	began := time.Now()
	s.Stop(context.Background())
	if took := time.Since(began); took >= stopTimeout {
		t.Errorf("stopping took %v, so something was cancelled", took)
	}
	if _, err := watch.Recv(); err == nil || err.Error() != rpctypes.ErrGRPCStopped.Error() {
		t.Errorf("the watch ended with %v", err)
	}
}
