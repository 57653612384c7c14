// SPDX-License-Identifier: Apache-2.0

package released

import (
	"crypto/tls"
	"net/http"
	"strings"
	"testing"
)

// testHTTP asks for each route in testdata/http.txt, where new ones are added by
// hand: no server tells its routes. Those behind "ca" and "metrics" are of these
// listeners. The manual shows few routes itself: it promises those of etcd, and package
// client calls those below /cleat/v1.
func (m member) testHTTP(t *testing.T) {
	routes, err := readList("testdata/http.txt")
	if err != nil {
		t.Fatal(err)
	}
	socket := m.web(t)
	ca := &http.Client{Timeout: waitLimit, Transport: &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // no secret goes there
	}}
	t.Cleanup(ca.CloseIdleConnections)
	for route := range routes {
		client, base, request := socket, "http://cleat", route
		if atCA, is := strings.CutPrefix(route, "ca "); is {
			client, base, request = ca, "https://"+m.ca, atCA
		} else if probe, is := strings.CutPrefix(route, "metrics "); is {
			client, base, request = http.DefaultClient, "http://"+m.metrics, probe
		}
		// Nothing is posted: a route for that refuses to be read, which tells that
		// it exists.
		method, path, _ := strings.Cut(request, " ")
		code, body := responseOf(t, client, base+path)
		refused := code == http.StatusMethodNotAllowed || code == http.StatusNotImplemented
		if code == http.StatusNotFound || refused != (method == http.MethodPost) {
			t.Errorf("%s is missing: %d %s", route, code, body)
		}
	}
	for _, url := range []string{"http://cleat/v3/kv/nonsense", "http://cleat/nonsense"} {
		if code, _ := responseOf(t, socket, url); code != http.StatusNotFound {
			t.Errorf("%s, which does not exist: %d", url, code)
		}
	}
}
