// SPDX-License-Identifier: Apache-2.0

// Package ui serves the web page of cleatctl ui.
//
// The page is the JavaScript modules in assets, which need no build step; codemirror/build.sh
// rebuilds the editor's libraries. It posts JSON to /api/METHOD, and each method makes its
// requests with the caller's client. The methods are no public API: page and server always
// come from the same binary.
//
// The invariant: only a request with the token, from the page's own origin, reaches the
// cluster, and none writes unless Config.Write is set.
package ui

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"embed"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cleatd/cleat/ctl/doctor"
)

//go:embed assets
var assets embed.FS

// contentTypes are fixed, because package mime reads the system's, and browsers refuse a
// module with a wrong one.
var contentTypes = map[string]string{".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}

// policy also forbids every function that parses a string as HTML.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// maxRows limits each list on the page.
const maxRows = 200

// Cluster is a connection with the caller's rights.
type Cluster struct {
	*clientv3.Client
	Name string // of the context; may be empty
	// Locate returns the revision of a time or a number that a user in the zone has typed.
	Locate func(ctx context.Context, text string, zone *time.Location) (Moment, error)
}

// reconnect retries a lost connection now. After a long outage gRPC would wait two minutes.
func (c Cluster) reconnect() {
	if c.Client != nil {
		c.ActiveConnection().ResetConnectBackoff()
	}
}

// Config configures a [Server].
type Config struct {
	Cluster Cluster
	Other   Cluster // to compare with; may be zero
	Address string  // of Cluster
	User    string
	Write   bool
	Timeout time.Duration                         // of each request that is no scan
	Explain func(context.Context, error) string   // words an error for the user
	Examine func(context.Context) doctor.Findings // nil if the member is on another machine
}

// Server is the page's HTTP handler. Serve it on loopback only.
type Server struct {
	token   string
	methods map[string]method
	config  Config
}

// New returns a server with a new token.
func New(c Config) *Server {
	return &Server{token: rand.Text(), methods: methods(c), config: c}
}

// URL returns the page's address. The token is in the fragment, which browsers do not send.
func (s *Server) URL(address string) string {
	return fmt.Sprintf("http://%s/#token=%s", address, s.token)
}

func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", policy)
	w.Header().Set("Cross-Origin-Opener-Policy", "same-origin")
	w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Cache-Control", "no-store")
	folder, name := path.Split(r.URL.Path)
	switch {
	case !isLoopback(r.Host):
		http.Error(w, "This page is served only as 127.0.0.1 or localhost.", http.StatusForbidden)
	case r.Method == http.MethodGet:
		serveAsset(w, r)
	case r.Header.Get("Origin") != "http://"+r.Host:
		http.Error(w, "The request comes from another origin.", http.StatusForbidden)
	case subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+s.token)) != 1:
		http.Error(w, "The token is missing or outdated. Open the address that cleatctl ui printed.", http.StatusUnauthorized)
	case r.Method != http.MethodPost || folder != "/api/" || s.methods[name] == nil:
		http.NotFound(w, r)
	default:
		s.call(w, r, s.methods[name])
	}
}

// isLoopback refuses DNS rebinding. It accepts any port, because ssh may forward another.
func isLoopback(host string) bool {
	return slices.Contains([]string{"127.0.0.1", "localhost", "::1"}, (&url.URL{Host: host}).Hostname())
}

func serveAsset(w http.ResponseWriter, r *http.Request) {
	name := r.URL.Path
	if name == "/" {
		name = "/index.html"
	}
	content, err := assets.ReadFile("assets" + name)
	kind := contentTypes[path.Ext(name)]
	if err != nil || kind == "" {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", kind+"; charset=utf-8")
	_, _ = w.Write(content) // fails only if the browser has left
}
