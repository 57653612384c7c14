// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/api/jsonapi"
	"github.com/cleatd/cleat/internal/accept"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// jsonProxy is a proxy behind an HTTP server, as in an agent.
type jsonProxy struct {
	*httptest.Server
	t *testing.T
}

func startJSONProxy(t *testing.T, member grpc.ClientConnInterface, o Options) jsonProxy {
	t.Helper()
	p, conns := New(member, o), accept.NewHandoff("proxy")
	go func() { _ = p.Serve(conns) }() // it returns after Close
	translator, err := jsonapi.New(func() int64 { return MaxJSONBytes })
	if err != nil {
		t.Fatal(err)
	}
	type key struct{}
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		translator.Serve(w, r, r.Context().Value(key{}).(*JSONConn).Begin)
	}))
	s.Config.ConnContext = func(ctx context.Context, client net.Conn) context.Context {
		c, err := p.ConnectJSON(client, conns.Give)
		if err != nil {
			t.Error(err)
		}
		context.AfterFunc(t.Context(), c.Close)
		return context.WithValue(ctx, key{}, c)
	}
	s.Start()
	t.Cleanup(func() {
		s.Close()
		p.Close(t.Context())
	})
	return jsonProxy{s, t}
}

func (p jsonProxy) post(path, body string, header ...string) *bufio.Reader {
	p.t.Helper()
	r, err := http.NewRequestWithContext(p.t.Context(), http.MethodPost, p.URL+"/v3/"+path, strings.NewReader(body))
	if err != nil {
		p.t.Fatal(err)
	}
	if len(header) > 0 {
		r.Header.Set(header[0], header[1])
	}
	response, err := p.Client().Do(r)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = response.Body.Close() })
	return bufio.NewReader(response.Body)
}

// wantNext reads the next message of a response.
func wantNext(t *testing.T, response *bufio.Reader, part string) {
	t.Helper()
	line, err := response.ReadString('\n')
	if !strings.Contains(line, part) || err != nil && !errors.Is(err, io.EOF) {
		t.Fatalf("got %.200q, %v; want %.200q in it", line, err, part)
	}
}

func wantCode(t *testing.T, response io.Reader, want codes.Code) {
	t.Helper()
	var got struct {
		Code    codes.Code
		Message string
	}
	if err := json.NewDecoder(response).Decode(&got); err != nil || got.Code != want {
		t.Errorf("got %+v, %v; want the code %v", got, err, want)
	}
}

func TestJSON_ConfinesATenant(t *testing.T) {
	m := startMember(t)
	m.put(t, "k", "outside")
	p := startJSONProxy(t, m.conn, Options{Namespace: "t/"})
	wantNext(t, p.post("kv/put", `{"key":"aw==","value":"dg=="}`), `"revision"`)
	if got, err := m.kv.Range(t.Context(), &pb.RangeRequest{Key: []byte("t/k")}); err != nil || got.Count != 1 {
		t.Errorf("the member has %v, %v", got, err)
	}
	wantNext(t, p.post("kv/range", `{"key":"AA==","range_end":"AA=="}`), `"count":"1"`)
	wantCode(t, p.post("kv/compaction", `{"revision":1}`), codes.PermissionDenied)
}

func TestJSON_WatchOutlivesTheConnectionToItsMember(t *testing.T) {
	m := startMember(t)
	watch := startJSONProxy(t, m.conn, Options{}).post("watch", `{"create_request":{"key":"aw=="}}`)
	wantNext(t, watch, `"created":true`)
	for _, value := range []string{"one", "two"} {
		m.setDown(true)
		m.put(t, "k", value)
		m.setDown(false)
		wantNext(t, watch, base64.StdEncoding.EncodeToString([]byte(value)))
	}
}

// Patroni retries a keep-alive only if it finds the code at the top of the error.
func TestJSON_ReportsAnUnavailableStreamLikeAUnaryCall(t *testing.T) {
	member := startFake(t, &fakeMember{keepAlive: func(pb.Lease_LeaseKeepAliveServer) error { return rpctypes.ErrGRPCNoLeader }})
	wantCode(t, startJSONProxy(t, member, Options{}).post("lease/keepalive", `{"ID":1}`, "Authorization", "secret"), codes.Unavailable)
}

func TestJSON_RefusesWhatDoesNotFitTheMemory(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	p := startJSONProxy(t, m.conn, Options{Budget: b})
	value := strings.Repeat("x", 1<<20)
	for i := range 2 {
		m.put(t, fmt.Sprint(i), value)
	}
	wantCode(t, p.post("kv/range", `{"key":"AA==","range_end":"AA=="}`), codes.ResourceExhausted)
	wantCode(t, p.post("kv/put", `{"key":"aw==","value":"`+value+value+`"}`), codes.ResourceExhausted)
	m.put(t, "0", value[:200<<10])
	wantNext(t, p.post("kv/range", `{"key":"MA=="}`), `"count":"1"`)
	b.awaitUnused(t)
}

// Watchers share the bytes of an event, but not its JSON.
func TestJSON_DelaysEventsUntilTheirCopiesFit(t *testing.T) {
	m, b := startMember(t), NewBudget(64<<20)
	watch := startJSONProxy(t, m.conn, Options{Budget: b}).post("watch", `{"create_request":{"key":"aw=="}}`)
	wantNext(t, watch, `"created":true`)
	other := b.connect("other")
	other.Force(budget.Responses, b.pools.Limits().Most[budget.Responses])
	m.put(t, "k", strings.Repeat("x", 100<<10))
	testprocess.Eventually(t, "the watcher waits", func() error {
		if len(b.pools.Waiting(budget.Responses)) == 0 {
			return errors.New("nobody does")
		}
		return nil
	})
	other.Close()
	wantNext(t, watch, `"events"`)
}

// An empty object has three bytes in the request, and more than a hundred once it is decoded.
func TestJSON_CountsTheObjectsOfARequest(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	p := startJSONProxy(t, m.conn, Options{Budget: b})
	txn := func(compares int) string {
		return `{"compare":[` + strings.Repeat(`{},`, compares) + `{}]}`
	}
	wantNext(t, p.post("kv/txn", txn(50_000)), "too large for the agent's memory")
	wantNext(t, p.post("kv/txn", `{"success":[`+strings.Repeat(`{"request_range":{"key":"aw=="}},`, 127)+`{"request_range":{"key":"aw=="}}]}`), `"succeeded":true`)
	b.awaitUnused(t)
}

// The response would fit over gRPC.
func TestJSON_RefusesAResponseWhoseCopiesDoNotFit(t *testing.T) {
	m, b := startMember(t), NewBudget(smallMemory)
	m.put(t, "k", strings.Repeat("x", 1<<20))
	wantCode(t, startJSONProxy(t, m.conn, Options{Budget: b}).post("kv/range", `{"key":"aw=="}`), codes.ResourceExhausted)
	if _, err := pb.NewKVClient(startProxy(t, m.conn, Options{Budget: b})).Range(t.Context(), &pb.RangeRequest{Key: []byte("k")}); err != nil {
		t.Error(err)
	}
}
