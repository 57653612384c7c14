// SPDX-License-Identifier: Apache-2.0

package client

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"syscall"
	"time"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/internal/rpcerror"
)

const maxResponseBytes = 1 << 20

// caRequest and caResponse are the messages of the CA listener, which package pki/ca
// describes.
type caRequest struct {
	Token string    `json:"token,omitempty"`
	CSR   []byte    `json:"csr"`
	Time  time.Time `json:"time,omitzero"`
}

type caResponse struct {
	Chain     string   `json:"chain"`
	Roots     string   `json:"roots"`
	Cluster   string   `json:"cluster"`
	Endpoints []string `json:"endpoints"`

	Error  string        `json:"error"`
	Reason reason.Reason `json:"reason"`
}

// Refused is the error of a request that a member has rejected.
type Refused struct {
	Address string // of the CA listener
	Code    int    // of HTTP
	Reason  string

	cause error // carries the typed reason; nil without one
}

func (r *Refused) Error() string { return fmt.Sprintf("%s refuses: %s", r.Address, r.Reason) }

// Unwrap returns the cause in a form that cleat's own programs recognize, or nil.
func (r *Refused) Unwrap() error { return r.cause }

// permanent reports whether a retry would be rejected, too.
func (r *Refused) permanent() bool {
	return r.Code < 500 && r.Code != http.StatusTooManyRequests && r.Code != http.StatusRequestTimeout
}

// callCA sends a request to the CA listener of one member. The error is a [*Refused]
// if the member has responded.
func callCA(ctx context.Context, address, path string, config *tls.Config, q *caRequest) (caResponse, error) {
	method, body := http.MethodGet, io.Reader(nil)
	if q != nil {
		text, err := json.Marshal(q)
		if err != nil {
			return caResponse{}, fmt.Errorf("write as JSON: %w", err)
		}
		method, body = http.MethodPost, bytes.NewReader(text)
	}
	request, err := http.NewRequestWithContext(ctx, method, "https://"+address+path, body)
	if err != nil {
		return caResponse{}, err
	}
	request.Header.Set("Content-Type", "application/json")
	// Each request has its own connection, since the next one may need other roots.
	transport := &http.Transport{TLSClientConfig: config, DisableKeepAlives: true, Proxy: http.ProxyFromEnvironment}
	defer transport.CloseIdleConnections()
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	response, err := (&http.Client{Transport: transport, CheckRedirect: stay}).Do(request)
	if err != nil {
		explained := rpcerror.ExplainProxy(address, fmt.Errorf("ask %s: %w", address, err))
		if errors.Is(err, syscall.ECONNREFUSED) {
			return caResponse{}, reason.Wrap(reason.ConnectionRefused, explained)
		}
		return caResponse{}, explained
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	if err != nil {
		return caResponse{}, fmt.Errorf("read the response of %s: %w", address, err)
	}
	var a caResponse
	parsed := json.Unmarshal(text, &a)
	if response.StatusCode != http.StatusOK {
		return caResponse{}, refusal(address, response, a)
	}
	if parsed != nil {
		return caResponse{}, fmt.Errorf("read the response of %s: %w", address, parsed)
	}
	return a, nil
}

// refusal returns the error for a response whose status is not OK.
func refusal(address string, response *http.Response, body caResponse) *Refused {
	if body.Error == "" {
		body.Error = response.Status + ": is it the CA listener of a cleat member?"
		body.Reason = reason.NoCAListener
	}
	refused := &Refused{Address: address, Code: response.StatusCode, Reason: body.Error}
	if body.Reason != reason.None {
		refused.cause = reason.New(body.Reason, body.Error)
	}
	return refused
}

// retry resends a request until it succeeds, fails permanently, or ctx is done. The
// member recognizes a repeated request by its key.
func retry(ctx context.Context, ask func() (caResponse, error)) (caResponse, error) {
	delay := backoff.Delay{Min: 100 * time.Millisecond, Max: 2 * time.Second}
	for {
		a, err := ask()
		var refused *Refused
		if err == nil || errors.As(err, &refused) && refused.permanent() || errors.Is(err, ErrCluster) {
			return a, err
		}
		if delay.Wait(ctx) != nil {
			return a, err
		}
	}
}
