// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
)

// post sends JSON. In a body, @text stands for the text in base64.
func (s *server) post(path string, bodies ...string) {
	s.Helper()
	for _, body := range bodies {
		s.fetch("POST", path, encodeBase64(body))
	}
}

func encodeBase64(body string) string {
	words := strings.Split(body, "@")
	for i, word := range words[1:] {
		text, rest, _ := strings.Cut(word, `"`)
		words[i+1] = base64.StdEncoding.EncodeToString([]byte(text)) + `"` + rest
	}
	return strings.Join(words, "")
}

func TestGatewayKeys(t *testing.T) { compareWithEtcd(t, cleatVariants, gatewayKeys) }

func gatewayKeys(s *server) {
	s.post("/v3/kv/put",
		`{"key":"@a","value":"@1"}`, `{"key":"@a","value":"@2","prev_kv":true}`, `{"key":"@b","value":"@x","prevKv":true}`, `{"key":"@c"}`,
		`{}`, ``, `{"key":""}`, `{"key":"@a","lease":"99"}`, `{"key":"@a","lease":99}`, `{"key":"@none","ignore_value":true}`,
		`{"key":"@d","value":"@x","unknown":[1,{"a":null}]}`, `{"key":"@e","lease":null}`)
	s.post("/v3/kv/range",
		`{"key":"@a"}`, `{"key":"@a","range_end":"@z"}`, `{"key":"@a","range_end":"@z","limit":"1"}`, `{"key":"@a","range_end":"@z","limit":2,"keys_only":true}`,
		`{"key":"@a","range_end":"@z","sort_order":"DESCEND","sort_target":"VALUE"}`, `{"key":"@a","range_end":"@z","sort_order":2}`,
		`{"key":"@a","sort_order":"SIDEWAYS"}`, `{"key":"@a","sort_order":9}`, `{"key":"@a","range_end":"AA==","count_only":true}`,
		`{"key":"@a","revision":"2"}`, `{"key":"@a","revision":"99"}`, `{"key":"@none"}`, `{}`, `{"key":"@a","serializable":true}`)
	s.post("/v3/kv/txn",
		`{"compare":[{"key":"@a","target":"VALUE","result":"EQUAL","value":"@2"}],"success":[{"request_put":{"key":"@a","value":"@3"}},{"request_range":{"key":"@a"}}],"failure":[{"request_delete_range":{"key":"@a"}}]}`,
		`{"compare":[{"key":"@a","target":"MOD","result":"GREATER","mod_revision":"77"}],"failure":[{"request_delete_range":{"key":"@a","prev_kv":true}},{"request_txn":{"success":[{"request_put":{"key":"@n"}}]}}]}`,
		`{}`, `{"success":[{}]}`, `{"success":[{"request_put":{"key":"@a"}},{"request_put":{"key":"@a"}}]}`, `{"success":[{"request_put":{"key":"@a"},"request_range":{"key":"@a"}}]}`)
	s.post("/v3/kv/deleterange", `{"key":"@b","prev_kv":true}`, `{"key":"@b"}`, `{"key":"@c","range_end":"@z"}`, `{}`)
	s.post("/v3/kv/compaction", `{"revision":"3"}`, `{"revision":"3"}`, `{"revision":"99"}`, `{}`, `{"revision":4,"physical":true}`)
	s.post("/v3/kv/range", `{"key":"@a","revision":"2"}`, `{"key":"AA==","range_end":"AA=="}`)
}

func TestGatewayLeases(t *testing.T) { compareWithEtcd(t, cleatVariants, gatewayLeases) }

func gatewayLeases(s *server) {
	s.post("/v3/lease/grant", `{"ID":"7","TTL":"1000"}`, `{"ID":7,"TTL":1000}`, `{"ID":"8","TTL":"9000000001"}`)
	s.post("/v3/kv/put", `{"key":"@a","lease":"7"}`, `{"key":"@b","lease":"7"}`)
	s.post("/v3/lease/timetolive", `{"ID":"99"}`, `{}`)
	s.post("/v3/kv/lease/timetolive", `{"ID":"99","keys":true}`)
	s.post("/v3/lease/leases", `{}`, ``)
	s.post("/v3/kv/lease/leases", `{}`)
	s.post("/v3/lease/grant", `{"ID":"3","TTL":"500"}`)
	s.post("/v3/lease/keepalive", `{"ID":"7"}`, `{"ID":"99"}`, `{}`, `{"ID":"7"}{"ID":"99"}`, "{\"ID\":\"7\"}\n{\"ID\":\"8\"}\n", ``)
	s.post("/v3/lease/revoke", `{"ID":"7"}`, `{"ID":"7"}`, `{}`)
	s.post("/v3/kv/lease/revoke", `{"ID":"3"}`)
	s.post("/v3/kv/range", `{"key":"AA==","range_end":"AA=="}`)
}

func TestGatewayRefuses(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		s.post("/v3/kv/range", `{`, `[]`, `"key"`, `null`, `{"key":1}`, `{"key":"!"}`, `{"key":"YQ"}`, `{"key":"@a"} trailing`, `{"key":"@a"}{"key":"@b"}`,
			`{"key":"@a","limit":"many"}`, `{"key":"@a","limit":1.5}`, `{"key":"@a","key":"@b"}`, `{"key":"@a","limit":9223372036854775808}`, "\xff\xfe", strings.Repeat("[", 20000))
		for _, method := range []string{"GET", "PUT", "DELETE", "HEAD", "PATCH"} {
			s.fetch(method, "/v3/kv/range", "")
		}
		s.expectDifference("cross-origin requests", func() { s.fetch("OPTIONS", "/v3/kv/range", "") })
		for _, path := range []string{
			"/v3/kv/nothing", "/v3/kv/range/", "/v3/kv", "/v3/", "/v3", "/v3beta/kv/range", "/v3alpha/kv/range", "/v2/keys/a", "/", "/nothing",
			"/v3/kv/Range", "//v3/kv/range", "/v3/kv/rangestream", "/v3/kv/range?key=YQ==",
		} {
			s.post(path, `{"key":"@a"}`)
			s.fetch("GET", path, "")
		}
	})
}

func TestGatewayWatch(t *testing.T) { compareWithEtcd(t, cleatVariants, gatewayWatches) }

func gatewayWatches(s *server) {
	s.send(put("a", "1"), put("a", "2"))
	s.recordGatewayWatch(`{"create_request":{"key":"@a"}}`, 1)
	s.recordGatewayWatch(fmt.Sprintf(`{"create_request":{"key":"@a","start_revision":"%d","prev_kv":true}}`, s.baseRevision+2), 2)
	s.recordGatewayWatch(`{"create_request":{"key":"@a","range_end":"AA==","filters":["NODELETE"],"watch_id":"7"}}`, 1)
}

// recordGatewayWatch records a number of responses to a watch, and the response to a
// put that follows them.
func (s *server) recordGatewayWatch(body string, responses int) {
	s.Helper()
	response := s.httpRequest("POST", "/v3/watch", encodeBase64(body))
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	text := responseHead(response)
	next := func() {
		if !lines.Scan() {
			s.Fatalf("%s: the watch ended after %s: %v", s.name, text, lines.Err())
		}
		text += normalizeJSON(lines.Text())
	}
	for range responses {
		next()
	}
	s.send(put("a", fmt.Sprint("put by ", len(s.transcript))))
	next()
	s.record("watch "+body, text)
}

func (s *server) httpClient() (client *http.Client, root string) {
	transport := &http.Transport{TLSClientConfig: s.tls}
	s.Cleanup(transport.CloseIdleConnections)
	client = &http.Client{Transport: transport, Timeout: timeout}
	switch {
	case s.socket != "":
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", cmp.Or(s.memberSocket, s.socket))
		}
		return client, "http://localhost"
	case s.tls != nil:
		return client, "https://" + s.address
	}
	return client, "http://" + s.address
}

// fetch records the response to an HTTP request.
func (s *server) fetch(method, path, body string) {
	s.Helper()
	response := s.httpRequest(method, path, body)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		s.Fatalf("%s: %s %s: %v", s.name, method, path, err)
	}
	s.record(method+" "+path+" "+shortened(body), fmt.Sprintf("%s%s %s", responseHead(response), response.Trailer, normalizeJSON(string(text))))
}

func shortened(text string) string {
	if len(text) > maxShown {
		return fmt.Sprintf("%s… of %d bytes", text[:maxShown], len(text))
	}
	return text
}

func (s *server) httpRequest(method, path, body string) *http.Response {
	s.Helper()
	response, err := s.tryHTTPRequest(method, path, body)
	if err != nil {
		s.Fatalf("%s: %s %s: %v", s.name, method, path, err)
	}
	return response
}

func (s *server) tryHTTPRequest(method, path, body string) (*http.Response, error) {
	client, root := s.httpClient()
	r, err := http.NewRequestWithContext(s.Context(), method, root+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	if s.authorization != "" {
		r.Header.Set("Authorization", s.authorization)
	}
	return client.Do(r)
}

// responseHead is the status and the headers that are compared.
func responseHead(r *http.Response) string {
	var shown strings.Builder
	fmt.Fprint(&shown, r.Status)
	for _, name := range []string{"Content-Type", "Allow", "X-Content-Type-Options", "Location"} {
		if value := r.Header.Get(name); value != "" {
			fmt.Fprintf(&shown, " %s=%s", name, value)
		}
	}
	return shown.String() + " "
}

var serverIDs = regexp.MustCompile(`"(cluster_id|member_id|raft_term)":"[1-9]\d*"`)

// normalizeJSON writes one value a line and masks server IDs. Other text is returned
// as it is.
func normalizeJSON(text string) string {
	text = strings.ReplaceAll(text, "\u00a0", " ") // protobuf's errors have either space, depending on the build
	if strings.HasPrefix(text, "[+]") || strings.HasPrefix(text, "[-]") {
		checks := strings.SplitAfter(text, "\n") // etcd runs the checks in random order
		slices.Sort(checks)
		return strings.Join(checks, "")
	}
	var out strings.Builder
	decoder := json.NewDecoder(strings.NewReader(text))
	decoder.UseNumber()
	for {
		var v any
		err := decoder.Decode(&v)
		if err == io.EOF {
			return out.String()
		}
		if err != nil {
			return text
		}
		var line bytes.Buffer
		encoder := json.NewEncoder(&line)
		encoder.SetEscapeHTML(false)
		if err := encoder.Encode(v); err != nil {
			return text
		}
		out.Write(serverIDs.ReplaceAll(line.Bytes(), []byte(`"$1":"1"`)))
	}
}

// websocketConn is a websocket to the gateway, with a record of what it received.
type websocketConn struct {
	*server
	path     string
	conn     *websocket.Conn // nil after a refusal
	received strings.Builder
}

// openWebsocket opens a websocket. Its record begins with the response to the
// handshake.
func (s *server) openWebsocket(path string, header http.Header) *websocketConn {
	s.Helper()
	dialer, url := websocket.Dialer{HandshakeTimeout: timeout, TLSClientConfig: s.tls}, "ws://localhost"
	switch {
	case s.socket != "":
		dialer.NetDialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", cmp.Or(s.memberSocket, s.socket))
		}
	case s.tls != nil:
		url = "wss://" + s.address
	default:
		url = "ws://" + s.address
	}
	conn, response, err := dialer.DialContext(s.Context(), url+path, header)
	if response == nil {
		s.Fatalf("%s: %s: %v", s.name, path, err)
	}
	w := &websocketConn{server: s, path: path, conn: conn}
	fmt.Fprintf(&w.received, "%s %s", responseHead(response), response.Header.Get("Sec-Websocket-Protocol"))
	if conn != nil {
		s.Cleanup(func() { _ = conn.Close() })
	}
	return w
}

// write ignores errors: the connection may have ended already, which read reports.
func (w *websocketConn) write(body string) {
	_ = w.conn.WriteMessage(websocket.TextMessage, []byte(encodeBase64(body)))
}

// read records the next message, or the end of the connection.
func (w *websocketConn) read() {
	w.Helper()
	if err := w.conn.SetReadDeadline(time.Now().Add(timeout)); err != nil {
		w.Fatal(err)
	}
	kind, text, err := w.conn.ReadMessage()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		w.Fatalf("%s: no message at %s after %s", w.name, w.path, w.received.String())
	case websocket.IsUnexpectedCloseError(err, websocket.CloseAbnormalClosure):
		fmt.Fprintf(&w.received, "\nended with %v", err)
	case err != nil:
		fmt.Fprint(&w.received, "\nended") // a reset, if the server had unread data
	default:
		fmt.Fprintf(&w.received, "\n%d %s", kind, normalizeJSON(string(text)))
	}
}

// exchange sends each body and reads one message after each.
func (w *websocketConn) exchange(bodies ...string) {
	w.Helper()
	for _, body := range bodies {
		w.write(body)
		w.read()
	}
}

// finish adds the record to the transcript.
func (w *websocketConn) finish(step string) {
	w.record(step, w.received.String())
	if w.conn != nil {
		_ = w.conn.Close()
	}
}

func TestWebsocketWatch(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		s.send(put("a", "1"), put("a", "2"))
		w := s.openWebsocket("/v3/watch", nil)
		w.exchange(`{"create_request":{"key":"@a"}}`)
		s.send(put("a", "3"))
		w.read()
		w.exchange(`{"create_request":{"key":"@b","range_end":"AA==","prev_kv":true,"watch_id":"7"}}`, `{"cancel_request":{}}`)
		s.send(put("b", "4"))
		w.read() // so that the next response has the new revision
		w.exchange(`{"cancel_request":{"watch_id":"7"}}`)
		w.exchange(`{"create_request":{"key":"@a","start_revision":"2"}}`)
		w.read()
		w.finish("watch")

		for _, path := range []string{"/v3beta/watch", "/v3/watch?method=GET"} {
			w = s.openWebsocket(path, nil)
			w.exchange(`{"create_request":{"key":"@a"}}`)
			w.finish("watch at " + path)
		}

		w = s.openWebsocket("/v3/watch", nil)
		w.exchange(`{"create_request":{"key":"@a"}}`)
		w.write(`{}`)
		w.write(`nonsense`) // ends the requests, not the watch
		s.send(put("a", "5"))
		w.read()
		w.finish("watch, then a malformed message")
	})
}

// The connection ends after a message that is not JSON.
func TestWebsocketCalls(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		s.post("/v3/lease/grant", `{"ID":"7","TTL":"1000"}`)
		w := s.openWebsocket("/v3/lease/keepalive", nil)
		w.exchange(`{"ID":"7"}`, `{"ID":"99"}`, "{\"ID\":\n\"7\"}")
		w.write(`{"ID":"7"}{"ID":"99"}`)
		w.read()
		w.read()
		w.finish("renewals")
		for _, c := range [][2]string{
			{"/v3/lease/keepalive", `[]`}, {"/v3/kv/put", `{"key":1}`}, {"/v3/kv/range", `{"key":"@a","limit":"many"}`}, {"/v3/nothing", `{}`},
		} {
			w := s.openWebsocket(c[0], nil)
			w.exchange(c[1])
			w.read()
			w.finish(c[1] + " at " + c[0])
		}
		s.post("/v3/kv/range", `{"key":"AA==","range_end":"AA=="}`)
	})
}

func TestWebsocketOpening(t *testing.T) {
	compareWithEtcd(t, cleatVariants, func(s *server) {
		open := func(step string, header http.Header) {
			s.Helper()
			s.openWebsocket("/v3/watch", header).finish("opened " + step)
		}
		open("with a token", http.Header{"Sec-Websocket-Protocol": {"Bearer, token"}})
		open("with another protocol", http.Header{"Sec-Websocket-Protocol": {"chat"}})
		s.openWebsocket("/health", nil).finish("at another path")
		s.expectDifference("cross-origin requests", func() {
			open("with another origin", http.Header{"Origin": {"https://elsewhere.example"}})
			open("with the origin null", http.Header{"Origin": {"null"}})
		})
		s.recordHandshake("with an old protocol version", http.Header{
			"Connection": {"upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"8"}, "Sec-Websocket-Key": {"dGhlIHNhbXBsZSBub25jZQ=="}})
		s.recordHandshake("without a key", http.Header{
			"Connection": {"upgrade"}, "Upgrade": {"websocket"}, "Sec-Websocket-Version": {"13"}})
	})
}

// recordHandshake records the response to a handshake that websocket clients do not
// send.
func (s *server) recordHandshake(step string, header http.Header) {
	s.Helper()
	client, root := s.httpClient()
	r, err := http.NewRequestWithContext(s.Context(), http.MethodGet, root+"/v3/watch", nil)
	if err != nil {
		s.Fatal(err)
	}
	r.Header = header
	response, err := client.Do(r)
	if err != nil {
		s.Fatalf("%s: %v", s.name, err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		s.Fatal(err)
	}
	s.record("opened "+step, responseHead(response)+string(text))
}
