// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/tls"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// newHTTPMember returns an unstarted member that serves gRPC, and its ID over HTTP/1.1.
func (c *fakeCluster) newHTTPMember(id string) *httptest.Server {
	c.t.Helper()
	text := c.issue("member-"+id, &url.URL{Scheme: "spiffe", Host: "00000000000000c1", Path: "/member/" + id})
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		c.t.Fatal(err)
	}
	services := grpc.NewServer()
	pb.RegisterClusterServer(services, new(fakeMember))
	pb.RegisterKVServer(services, new(fakeMember))
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 {
			services.ServeHTTP(w, r)
			return
		}
		_, _ = io.WriteString(w, id) // the test compares what arrives
	}))
	s.TLS = &tls.Config{Certificates: []tls.Certificate{pair}, NextProtos: []string{"h2", "http/1.1"}}
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug)
	c.t.Cleanup(s.Close)
	return s
}

// Regular requests keep a pooled connection from ever timing out.
func TestGateway_LeavesAMemberWithTheAgent(t *testing.T) {
	const first, second = "0000000000000001", "0000000000000002"
	c := newFakeCluster(t)
	one, two := c.newHTTPMember(first), c.newHTTPMember(second)
	one.StartTLS()
	u := c.connect(one.URL, "https://"+two.Listener.Addr().String())
	gateway := (&identity{agent: &Agent{log: slog.New(slog.DiscardHandler)}, bundle: u.bundle, upstream: u}).newGateway()
	wantMember := func(id string) {
		t.Helper()
		response := httptest.NewRecorder()
		gateway.ServeHTTP(response, httptest.NewRequest(http.MethodGet, "/version", nil))
		if got := response.Body.String(); got != id {
			t.Fatalf("the response is %q, want one from member %s", got, id)
		}
	}
	if err := get(t, u); err != nil {
		t.Fatal(err)
	}
	wantMember(first)
	two.StartTLS()
	if !u.leave(t.Context()) {
		t.Fatal("stayed, although another member has a quorum")
	}
	wantMember(second)
}
