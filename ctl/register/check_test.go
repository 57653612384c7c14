// SPDX-License-Identifier: Apache-2.0

package register

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/cleatd/cleat/test/support/testprocess"
)

func TestCheck_OfEachKind(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "http://example.invalid/", http.StatusFound)
		case "/broken":
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer service.Close()
	address, closed := strings.TrimPrefix(service.URL, "http://"), testprocess.ClosedAddress(t)
	for text, want := range map[string]string{
		"tcp": "", "http": "", "tcp://" + address: "", "tcp://" + closed: "connection refused",
		service.URL + "/moved": "", service.URL + "/broken": "responds with 503 Service Unavailable", "http://" + closed: "connection refused",
		"https": "server gave HTTP response to HTTPS client", "exit 0": "", "echo sick; exit 2": "exit status 2: sick",
	} {
		r, err := NewRecord("a", "b", address)
		if err != nil {
			t.Fatal(err)
		}
		check, err := ParseCheck(text, r)
		if err != nil {
			t.Errorf("%s: %v", text, err)
			continue
		}
		if err := check(t.Context()); err == nil && want != "" || err != nil && (want == "" || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}

func TestParseCheck_NamesWhatIsWrong(t *testing.T) {
	for text, want := range map[string]string{
		"": "the check is empty", "tcp": "needs an address with a port, not 10.0.0.1", "tcp://10.0.0.1": "is not a URL such as tcp://10.0.0.1:8080",
		"http://": "is not a URL", "http://a b/": "is not a URL",
	} {
		if _, err := ParseCheck(text, Record{Host: "10.0.0.1"}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

func TestCheck_PrintsNoSecrets(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, password, _ := r.BasicAuth(); password == "secret" {
			w.WriteHeader(http.StatusTeapot)
			return
		}
		w.WriteHeader(http.StatusForbidden)
	}))
	defer service.Close()
	address, closed := strings.TrimPrefix(service.URL, "http://"), testprocess.ClosedAddress(t)
	for text, want := range map[string]string{
		"http://me:secret@" + address + "/up":   service.URL + "/up responds with 418",
		"HTTP://me:secret@" + address:           "responds with 418",
		service.URL + "/up?token=secret":        service.URL + "/up responds with 403",
		"http://secret@" + closed + "?a=secret": "connection refused",
		"http://me:secret/ %@" + address:        "is not a URL",
		"tcp://me:secret@127.0.0.1":             "is not a URL",
		"postgres://me:secret@" + address:       "cannot be a URL with postgres://",
		service.URL + "/up?a=me@h&b=secret":     service.URL + "/up responds with 403",
		service.URL + "/up#secret":              service.URL + "/up responds with 403",
		"http://me:secret?secret@" + address:    "is not a URL",
		"http://a b/?a=me@h&b=secret":           "is not a URL",
		"me:secret@" + address + "/up":          "without a scheme",
		"secret@localhost/up":                   "without a scheme",
		"localhost/up?token=secret":             "without a scheme",
		"echo redis://me:secret@h; false":       "exit status 1: redis://xxxxx@h",
	} {
		check, err := ParseCheck(text, Record{})
		if err == nil {
			err = check(t.Context())
		}
		if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", text, err, want)
		}
	}
}
