// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gorilla/websocket"

	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// open opens a websocket, or returns the response that refused it.
func open(t *testing.T, dialer *websocket.Dialer, url string, header http.Header) (*websocket.Conn, *http.Response, error) {
	t.Helper()
	conn, response, err := dialer.DialContext(t.Context(), url, header)
	if err == nil {
		t.Cleanup(func() { _ = conn.Close() })
		err = conn.SetReadDeadline(time.Now().Add(testprocess.Timeout))
	}
	return conn, response, err
}

func (s *testServer) dialer() *websocket.Dialer {
	return &websocket.Dialer{NetDialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", s.socket)
	}}
}

// dialWebsocket opens a websocket on the Unix socket.
func (s *testServer) dialWebsocket(t *testing.T, path string) *websocket.Conn {
	t.Helper()
	conn, response, err := open(t, s.dialer(), "ws://cleat"+path, nil)
	if err != nil {
		t.Fatalf("%v: %+v", err, response)
	}
	return conn
}

func sendText(t *testing.T, conn *websocket.Conn, text string) {
	t.Helper()
	if err := conn.WriteMessage(websocket.TextMessage, []byte(text)); err != nil {
		t.Fatal(err)
	}
}

// expectMessage checks that the next message contains text, and is one JSON
// value.
func expectMessage(t *testing.T, conn *websocket.Conn, text string) {
	t.Helper()
	_, message, err := conn.ReadMessage()
	if err != nil || !strings.Contains(strings.ReplaceAll(string(message), " ", ""), text) || strings.Contains(string(message), "\n") {
		t.Fatalf("got %q, %v; want %s", message, err, text)
	}
}

func TestWebsocket_Watch(t *testing.T) {
	s := startServer(t, nil)
	conn := s.dialWebsocket(t, "/v3/watch")
	sendText(t, conn, `{"create_request":{"key":"Zm9v"}}`)
	expectMessage(t, conn, `"created":true`)
	if code, body := s.post(t, "/v3/kv/put", `{"key":"Zm9v","value":"YmFy"}`); code != 200 {
		t.Fatalf("%d %s", code, body)
	}
	expectMessage(t, conn, `"value":"YmFy"`)
	sendText(t, conn, `{"create_request":{"key":"Zm9v","watch_id":"7"}}`)
	expectMessage(t, conn, `"watch_id":"7","created":true`)
	sendText(t, conn, `{"cancel_request":{"watch_id":"7"}}`)
	expectMessage(t, conn, `"watch_id":"7","canceled":true`)
}

// The caller of a websocket is the one who opened the connection, whatever the
// headers say.
func TestWebsocket_KeepsTheCaller(t *testing.T) {
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) { return state.Identity{Name: "bob"}, nil }
	})
	ours := newAuthority(t)
	address := startTLS(t, s, ours.serverConfig(t))
	config := ours.clientConfig(ours.issue(t, "alice", time.Now().Add(time.Hour)))
	claims := http.Header{
		"Authorization": {"root"}, "Grpc-Metadata-Identity": {"root"}, "Grpc-Metadata-Authorization": {"root"},
		"Cookie": {"token=root"}, "Sec-Websocket-Protocol": {"Bearer, root"},
	}
	for _, c := range []struct {
		dialer *websocket.Dialer
		url    string
		who    state.Identity
	}{
		{s.dialer(), "ws://cleat", state.Identity{Name: "bob"}},
		{&websocket.Dialer{TLSClientConfig: config}, "wss://" + address, state.Identity{Name: "alice"}},
	} {
		conn, response, err := open(t, c.dialer, c.url+"/v3/watch", claims)
		if err != nil {
			t.Fatalf("%v: %+v", err, response)
		}
		sendText(t, conn, `{"create_request":{"key":"Zm9v"}}`)
		expectMessage(t, conn, `"created":true`)
		if got := s.gateway.Requests(); len(got) != 1 || got[c.who] == 0 {
			t.Errorf("the gateway's identities are %+v, want %+v", got, c.who)
		}
		_ = conn.Close()
		eventually(t, func() error {
			if got := s.gateway.Requests(); len(got) != 0 {
				return fmt.Errorf("the gateway still has requests of %+v", got)
			}
			return nil
		})
	}
}

func TestWebsocket_RefusesUnauthorizedCallersAndOtherOrigins(t *testing.T) {
	var strange atomic.Bool
	s := startServer(t, func(c *Config) {
		c.AuthorizeSocketUser = func(uint32, []uint32) (state.Identity, error) {
			if strange.Load() {
				return state.Identity{}, errors.New("join group cleat")
			}
			return state.Identity{Name: "me"}, nil
		}
	})
	for origin, want := range map[string]int{
		"http://cleat": 101, "https://cleat": 101, "https://CLEAT": 101,
		"https://elsewhere.example": 403, "https://cleat.elsewhere.example": 403, "https://cleat:2379": 403, "null": 403, "": 403,
	} {
		_, response, err := open(t, s.dialer(), "ws://cleat/v3/watch", http.Header{"Origin": {origin}})
		if response == nil || response.StatusCode != want {
			t.Errorf("Origin %q: got %+v, %v; want %d", origin, response, err, want)
		}
	}
	strange.Store(true)
	if _, response, err := open(t, s.dialer(), "ws://cleat/v3/watch", nil); response == nil || response.StatusCode != 403 {
		t.Errorf("an unauthorized caller: got %+v, %v", response, err)
	}
}

// The limit is small because the race detector checks the JSON decoder's whole buffer at each read.
func TestWebsocket_TooLargeMessageEndsIt(t *testing.T) {
	s := startServer(t, func(config *Config) { config.MaxRequestBytes = 1 << 10 })
	conn := s.dialWebsocket(t, "/v3/watch")
	sendText(t, conn, fmt.Sprintf(`{"create_request":{"key":%q}}`, strings.Repeat("A", int(s.maxJSONBytes()))))
	if _, message, err := conn.ReadMessage(); !websocket.IsCloseError(err, websocket.CloseMessageTooBig) {
		t.Errorf("got %.100q, %v", message, err)
	}
}

// A client that disconnects ends its watch.
func TestWebsocket_DisconnectEndsItsWatch(t *testing.T) {
	s := startServer(t, nil)
	conn := s.dialWebsocket(t, "/v3/watch")
	sendText(t, conn, `{"create_request":{"key":"Zm9v"}}`)
	expectMessage(t, conn, `"created":true`)
	_ = conn.Close()
	eventually(t, func() error {
		s.streams.mu.Lock()
		defer s.streams.mu.Unlock()
		if n := len(s.streams.open); n != 0 {
			return fmt.Errorf("%d streams are open", n)
		}
		return nil
	})
}

func TestWebsocket_EndsOnStop(t *testing.T) {
	s := startServer(t, nil)
	watching, silent := s.dialWebsocket(t, "/v3/watch"), s.dialWebsocket(t, "/v3/kv/range")
	sendText(t, watching, `{"create_request":{"key":"Zm9v"}}`)
	expectMessage(t, watching, `"created":true`)
	ctx, cancel := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	go func() {
		s.Stop(ctx)
		close(stopped)
	}()
	expectMessage(t, watching, `{"error":{"code":14,`)
	if _, message, err := watching.ReadMessage(); err == nil {
		t.Errorf("got %q after the end", message)
	}
	cancel() // the other websocket's time is over
	<-stopped
	if _, message, err := silent.ReadMessage(); err == nil {
		t.Errorf("got %q without a request", message)
	}
	if _, _, err := open(t, s.dialer(), "ws://cleat/v3/watch", nil); err == nil {
		t.Error("a websocket opened after Stop")
	}
}
