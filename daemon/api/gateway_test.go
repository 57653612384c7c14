// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bufio"
	"encoding/json"
	"strings"
	"testing"
)

func TestGateway_ServesV3Beta(t *testing.T) {
	s := startServer(t, nil)
	for path, want := range map[string]int{"/v3beta/kv/put": 200, "/v3beta/kv/nothing": 404, "/v3alpha/kv/put": 404} {
		if code, body := s.post(t, path, `{"key":"YQ=="}`); code != want {
			t.Errorf("%s: got %d %s, want %d", path, code, body, want)
		}
	}
}

func TestGateway_RespondsLikeEtcd(t *testing.T) {
	s := startServer(t, nil)
	header := `{"header":{"cluster_id":"9223372036854775815", "member_id":"42", "revision":"2", "raft_term":"3"}`
	cases := []struct{ name, path, request, response string }{
		{"put", "/v3/kv/put", `{"key":"Zm9v","value":"YmFy"}`, header + `}`},
		{"range", "/v3/kv/range", `{"key":"Zm9v","unknown":1}`, header +
			`, "kvs":[{"key":"Zm9v", "create_revision":"2", "mod_revision":"2", "version":"1", "value":"YmFy"}], "count":"1"}`},
		{"transaction", "/v3/kv/txn", `{"compare":[{"key":"Zm9v","target":"VERSION","version":"1"}],"success":[{"request_range":{"key":"Zm9v","count_only":true}}]}`,
			header + `, "succeeded":true, "responses":[{"response_range":{"header":{"revision":"2"}, "count":"1"}}]}`},
		{"lease", "/v3/lease/grant", `{"ID":"77","TTL":"100"}`, header + `, "ID":"77", "TTL":"100"}`},
		{"lease, by its other path", "/v3/kv/lease/timetolive", `{"ID":77}`, header + `, "ID":"77", "TTL":"100", "grantedTTL":"100"}`},
		{"keep alive", "/v3/lease/keepalive", `{"ID":77}`, `{"result":` + header + `, "ID":"77", "TTL":"100"}}` + "\n"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			code, body := s.post(t, c.path, c.request)
			if code != 200 || compacted(t, body) != compacted(t, c.response) {
				t.Fatalf("got %d %s, want %s", code, body, c.response)
			}
		})
	}
	code, body := s.post(t, "/v3/kv/range", `{}`)
	if code != 400 || !strings.Contains(body, "etcdserver: key is not provided") {
		t.Fatalf("got %d %s", code, body)
	}
	if code, body := s.post(t, "/v3/auth/enable", `{}`); code != 400 || !strings.Contains(body, "etcdserver: root user does not exist") {
		t.Fatalf("got %d %s", code, body)
	}
	if code, body := s.post(t, "/v3/maintenance/downgrade", `{}`); code != 400 || !strings.Contains(body, "etcdserver: ") {
		t.Fatalf("got %d %s", code, body)
	}
}

// compacted removes the white space that protojson varies on purpose.
func compacted(t *testing.T, text string) string {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%v: %s", err, text)
	}
	out, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func TestGateway_WatchSendsOneEventPerLine(t *testing.T) {
	s := startServer(t, nil)
	response, err := s.web(t).Post("http://cleat/v3/watch", "application/json", strings.NewReader(`{"create_request":{"key":"Zm9v"}}`))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	lines := bufio.NewScanner(response.Body)
	want := func(text string) {
		t.Helper()
		if !lines.Scan() || !strings.Contains(strings.ReplaceAll(lines.Text(), " ", ""), text) {
			t.Fatalf("got %q, %v; want %s", lines.Text(), lines.Err(), text)
		}
	}
	want(`"created":true`)
	if code, body := s.post(t, "/v3/kv/put", `{"key":"Zm9v","value":"YmFy"}`); code != 200 {
		t.Fatalf("%d %s", code, body)
	}
	want(`"events":[{"kv":{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}}]`)
}
