// SPDX-License-Identifier: Apache-2.0

// Package testkube has the files and flags with which the built kube-apiserver runs without nodes,
// and a client that sends each request once. The test starts the program, and names its store.
package testkube

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testca"
)

// Errors of Call, for the HTTP statuses 404 and 409.
var (
	ErrNotFound = errors.New("not found")
	ErrConflict = errors.New("conflict")
)

// APIServer is one kube-apiserver through all its restarts. Its methods may be called concurrently.
type APIServer struct {
	URL   string
	Token string   // has all rights
	Flags []string // all but those for etcd

	client *http.Client
}

// NewAPIServer writes the files of a kube-apiserver at an IP address and a port into dir. It has a
// certificate from ca. The client gives up a request after the timeout.
func NewAPIServer(t testing.TB, dir, host, port string, ca *testca.Cert, timeout time.Duration) *APIServer {
	t.Helper()
	a := &APIServer{URL: "https://" + net.JoinHostPort(host, port), Token: rand.Text()}
	server := ca.Server(t, "kubernetes", func(c *testca.Cert) {
		c.IPAddresses, c.NotAfter = []net.IP{net.ParseIP(host)}, ca.NotAfter
	})
	key, err := x509.MarshalPKCS8PrivateKey(server.Key)
	if err != nil {
		t.Fatal(err)
	}
	write := func(name string, text []byte) string { return testca.Write(t, filepath.Join(dir, name), text) }
	pair := write("kubernetes.pem", server.WithKey(t))
	signingKey := write("accounts.key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}))
	a.Flags = []string{
		"--bind-address", host, "--secure-port", port, "--advertise-address", host,
		"--tls-cert-file", pair, "--tls-private-key-file", pair,
		"--token-auth-file", write("tokens.csv", []byte(a.Token+",administrator,1,system:masters\n")),
		"--service-account-issuer", a.URL, "--service-account-key-file", pair,
		"--service-account-signing-key-file", signingKey,
		"--service-cluster-ip-range", "10.0.0.0/24", "--endpoint-reconciler-type", "none",
	}
	roots := x509.NewCertPool()
	roots.AddCert(ca.Certificate)
	// Kubernetes' clients use HTTP/2. Without it, each request that times out costs a new handshake.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}
	a.client = &http.Client{Timeout: timeout, Transport: transport}
	return a
}

// Ready fails until the server is ready, and has created the namespace default.
func (a *APIServer) Ready(ctx context.Context) error {
	get := func(path string) error { return a.Call(ctx, "GET", path, "", nil) }
	return errors.Join(get("/readyz"), get("/api/v1/namespaces/default"))
}

// Call sends a request once, and decodes the response into result unless that is nil.
func (a *APIServer) Call(ctx context.Context, method, path, body string, result any) error {
	response, err := a.send(ctx, a.client, method, path, body)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	switch {
	case response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", path, ErrNotFound)
	case response.StatusCode == http.StatusConflict:
		return fmt.Errorf("%s: %w", path, ErrConflict)
	case response.StatusCode >= 300:
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, bytes.TrimSpace(text))
	case err != nil || result == nil:
		return err
	}
	return json.Unmarshal(text, result)
}

// Watch returns the events of a collection as a stream of JSON objects, until ctx is done. It
// begins with the objects that exist.
func (a *APIServer) Watch(ctx context.Context, collection string) (io.ReadCloser, error) {
	response, err := a.send(ctx, &http.Client{Transport: a.client.Transport}, "GET", collection+"?watch=true", "")
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		return nil, errors.Join(fmt.Errorf("watch %s: %s", collection, response.Status), response.Body.Close())
	}
	return response.Body, nil
}

func (a *APIServer) send(ctx context.Context, client *http.Client, method, path, body string) (*http.Response, error) {
	request, err := http.NewRequestWithContext(ctx, method, a.URL+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Authorization", "Bearer "+a.Token)
	request.Header.Set("Content-Type", "application/json")
	if method == "PATCH" {
		request.Header.Set("Content-Type", "application/merge-patch+json")
	}
	return client.Do(request)
}
