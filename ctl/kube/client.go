// SPDX-License-Identifier: Apache-2.0

package kube

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v2"
)

// A [Client] calls the Kubernetes API server from inside a pod, as its service
// account. It has only what "cert secret" and "member leave" need, and so spares cleatctl
// the dependency on client-go.

// ServiceAccountFlag is --service-account, the directory that New takes.
func ServiceAccountFlag() cli.Flag {
	return &cli.StringFlag{Name: "service-account", Value: "/var/run/secrets/kubernetes.io/serviceaccount", Usage: "Read the pod's token, namespace and CA from `DIR`"}
}

// Client calls the API server of the cluster that this pod runs in.
type Client struct {
	server  string
	account string // directory
	HTTP    *http.Client
}

// NewClient fails outside a pod. account is the directory with the service account's files.
func NewClient(account string) (*Client, error) {
	host, port := os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" || port == "" {
		return nil, errors.New("this is not a pod: KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT are not set")
	}
	bundle, err := os.ReadFile(filepath.Join(account, "ca.crt"))
	if err != nil {
		return nil, fmt.Errorf("read the API server's CA: %w: set automountServiceAccountToken or mount the token", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(bundle) {
		return nil, fmt.Errorf("%s has no certificate", filepath.Join(account, "ca.crt"))
	}
	return &Client{
		server: "https://" + net.JoinHostPort(host, port), account: account,
		HTTP: &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}}},
	}, nil
}

// Namespace returns the pod's namespace.
func (a *Client) Namespace() (string, error) {
	own, err := os.ReadFile(filepath.Join(a.account, "namespace"))
	if err != nil {
		return "", fmt.Errorf("read the pod's namespace: %w", err)
	}
	return strings.TrimSpace(string(own)), nil
}

type apiError struct {
	code int
	text string
}

func (e *apiError) Error() string { return e.text }

// HasCode reports whether the API server has responded with this HTTP status code.
func HasCode(err error, code int) bool {
	refused := new(apiError)
	return errors.As(err, &refused) && refused.code == code
}

// Call sends a request, and decodes the response into result unless that is nil. body is nil
// or a merge patch.
func (a *Client) Call(ctx context.Context, method, path string, body, result any) error {
	token, err := os.ReadFile(filepath.Join(a.account, "token")) // kubelet replaces it
	if err != nil {
		return fmt.Errorf("read the pod's token: %w", err)
	}
	content := new(bytes.Buffer)
	if body != nil {
		if err := json.NewEncoder(content).Encode(body); err != nil {
			return err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, a.server+path, content)
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	request.Header.Set("Content-Type", "application/merge-patch+json")
	response, err := a.HTTP.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	const limit = 4 << 20 // an object has at most 1.5 MiB
	text, err := io.ReadAll(io.LimitReader(response.Body, limit))
	switch {
	case err != nil:
		return err
	case response.StatusCode != http.StatusOK:
		var status struct{ Message string }
		_ = json.Unmarshal(text, &status) // the code says enough
		return &apiError{response.StatusCode, response.Status + ": " + status.Message}
	case result == nil:
		return nil
	}
	return json.Unmarshal(text, result)
}
