// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/settings"
)

// startLoopbackAgent returns a member, its agent, and the agent's TCP address.
func startLoopbackAgent(t *testing.T) (member, agent *testMember, address string) {
	member, o := startMember(t, advertisedOptions(t, "one")), advertisedOptions(t, "two")
	next := o.Config
	next.ListenAgent = "alice@127.0.0.1:0"
	o.Reload = func() (settings.Config, error) { return next, nil }
	agent = startMember(t, o)
	agent.becomeAgent(member, "alice")
	_, err := agent.adminClient().Reload(testContext(t), new(admin.ReloadRequest))
	must(t, err)
	s, err := agent.adminClient().Status(testContext(t), new(admin.StatusRequest))
	must(t, err)
	agent.mustPut("k", "v")
	return member, agent, s.Doors.Agent
}

// wantOverHTTP10 sends a request without a Host header, as HAProxy's health check does.
func wantOverHTTP10(t *testing.T, network, address, request, body string, code int, part string) {
	t.Helper()
	c, err := net.Dial(network, address)
	must(t, err)
	defer c.Close()
	_, err = fmt.Fprintf(c, "%s HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s", request, len(body), body)
	must(t, err)
	response, err := http.ReadResponse(bufio.NewReader(c), nil)
	must(t, err)
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != code || !strings.Contains(string(text), part) {
		t.Errorf("%s at %s: %d %s, %v; want %d with %s", request, address, response.StatusCode, text, err, code, part)
	}
}

// A client that switches to the members' TLS addresses has no certificate for them.
func TestMemberList_KeepsClientsWithoutACertificateWhereTheyAre(t *testing.T) {
	member, agent, address := startLoopbackAgent(t)
	for _, at := range []struct{ network, address, url string }{
		{"tcp", address, "http://" + address},
		{"unix", agent.d.process.Listeners.SocketPath(), "unix://" + agent.d.process.Listeners.SocketPath()},
		{"unix", member.d.process.Listeners.SocketPath(), "unix://" + member.d.process.Listeners.SocketPath()},
	} {
		c, err := clientv3.New(clientv3.Config{Endpoints: []string{at.url}, Logger: zap.NewNop()})
		must(t, err)
		defer c.Close()
		must(t, c.Sync(testContext(t)))
		if !slices.Equal(c.Endpoints(), []string{at.url}) {
			t.Fatalf("a client of %s switches to %v", at.url, c.Endpoints())
		}
		_, err = c.Put(testContext(t), "k", "v")
		must(t, err)
		wantOverHTTP10(t, at.network, at.address, "POST /v3/cluster/member/list", "{}", http.StatusOK, `"clientURLs":["`+at.url+`"]`)
	}
	if got := agent.list()["one"].urls; !slices.Equal(got, member.d.process.Listeners.ClientURLs()) {
		t.Errorf("the advertised URLs are %v", got)
	}
}

func TestAgent_ServesHTTPWithAndWithoutAMember(t *testing.T) {
	member, _, address := startLoopbackAgent(t)
	wantOverHTTP10(t, "unix", member.d.process.Listeners.SocketPath(), "OPTIONS /health", "", http.StatusOK, `"health":"true"`)
	wantOverHTTP10(t, "tcp", address, "OPTIONS /health", "", http.StatusOK, `"health":"true"`)
	wantOverHTTP10(t, "tcp", address, "POST /v3beta/kv/range", `{"key":"aw=="}`, http.StatusOK, `"value":"dg=="`)
	socket, _, err := websocket.DefaultDialer.DialContext(testContext(t), "ws://"+address+"/v3/watch", nil)
	must(t, err)
	defer socket.Close()
	must(t, socket.WriteMessage(websocket.TextMessage, []byte(`{"create_request":{"key":"aw=="}}`)))
	if _, text, err := socket.ReadMessage(); err != nil || !strings.Contains(string(text), `"created":true`) {
		t.Errorf("a watch over a websocket: %s, %v", text, err)
	}

	must(t, member.shutdown())
	wantOverHTTP10(t, "tcp", address, "GET /version", "", http.StatusOK, `"etcdcluster":"3.`)
	wantOverHTTP10(t, "tcp", address, "GET /health", "", http.StatusServiceUnavailable, `"health":"false"`)
	wantOverHTTP10(t, "tcp", address, "POST /v3/kv/put", `{"key":"aw=="}`, http.StatusServiceUnavailable, `"code":14`)
}

func TestAgent_ServesJSONToATenant(t *testing.T) {
	member, agent := startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two"))
	agent.becomeAgent(member, "alice")
	token := member.loginToken("bob")
	_, err := agent.adminClient().LogInAgent(testContext(t), &admin.LogInAgentRequest{Token: token.Token, Address: token.Address, Namespace: "bob/"})
	must(t, err)
	socket := agent.d.process.Listeners.SocketPath()
	wantOverHTTP10(t, "unix", socket, "POST /v3/kv/put", `{"key":"aw=="}`, http.StatusOK, `"revision"`)
	if got, err := member.client.Get(testContext(t), "bob/k"); err != nil || got.Count != 1 {
		t.Errorf("the member has %v, %v", got, err)
	}
	wantOverHTTP10(t, "unix", socket, "POST /v3/auth/user/list", "{}", http.StatusForbidden, `"code":7`)
	wantOverHTTP10(t, "unix", socket, "GET /metrics", "", http.StatusForbidden, "namespace")
}
