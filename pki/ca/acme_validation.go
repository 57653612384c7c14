// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"regexp"
	"strings"
	"time"

	"github.com/smallstep/certificates/acme"

	"github.com/cleatd/cleat/internal/backoff"
)

const (
	validationTimeout = 25 * time.Second // with waiting and retries; clients wait for 30 seconds or more
	fetchTimeout      = 8 * time.Second
	dialTimeout       = 3 * time.Second // for each address of a name
	maxFetches        = 32              // at once; others wait
	maxFetched        = 512             // bytes; a key authorization has about 76
	maxRedirects      = 3
)

// retryDelays are the delays after failed attempts: a server or a load balancer may
// need a moment until it has the response.
var retryDelays = []time.Duration{time.Second, 2 * time.Second}

// keyAuthorization is the only form of content that a validation accepts. Errors
// about other content would reveal it to the client, who may not be able to reach
// that server.
var keyAuthorization = regexp.MustCompile(`^[A-Za-z0-9_-]{1,128}\.[A-Za-z0-9_-]{43}\s*$`)

var (
	errAddressNotAllowed = errors.New("ca: validation must not connect to this address")
	errNotSupported      = errors.New("ca: only http-01 is supported")
	errWrongResponse     = errors.New("ca: wrong response")
)

// validator makes the requests of http-01 validations. It checks each resolved
// address before it connects, so that neither a name nor a redirect leads to a
// forbidden address. It uses no proxy, which would resolve names itself.
type validator struct {
	policy  func() *Policy
	slots   chan struct{} // holds one for each request in progress
	delays  []time.Duration
	network network
}

// network resolves names and connects. Tests have one that reaches only their own
// servers, so that nothing leaves this machine even if a check is missing.
type network interface {
	LookupNetIP(ctx context.Context, network, host string) ([]netip.Addr, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

type systemNetwork struct {
	*net.Resolver
	*net.Dialer
}

// requestClient is a validator with the context of one request, since smallstep's
// client interface has none.
type requestClient func(url string) (*http.Response, error)

var _ acme.Client = requestClient(nil)

func (v *validator) withContext(ctx context.Context) requestClient {
	return func(url string) (*http.Response, error) { return v.fetch(ctx, url) }
}

// fetch tries a few times. Its error is an ACME problem that says why the validation
// failed, or that of ctx if the client is gone.
func (v *validator) fetch(client context.Context, url string) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(client, validationTimeout)
	defer cancel()
	var failed error
	for attempt := 0; ; attempt++ {
		select {
		case v.slots <- struct{}{}:
		case <-ctx.Done():
			return nil, cmp.Or(client.Err(), validationProblem(url, failed))
		}
		response, err := v.fetchOnce(ctx, url)
		<-v.slots
		if err == nil {
			return response, nil
		}
		if failed == nil || ctx.Err() == nil { // a timeout must not hide the cause of an earlier failure
			failed = err
		}
		if attempt >= len(v.delays) || errors.Is(err, errAddressNotAllowed) {
			return nil, cmp.Or(client.Err(), validationProblem(url, failed))
		}
		_ = backoff.Sleep(ctx, v.delays[attempt]) // the next attempt checks ctx
	}
}

func (v *validator) fetchOnce(ctx context.Context, url string) (*http.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := v.client().Do(request)
	if err != nil {
		return nil, err
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, maxFetched))
	_ = response.Body.Close() // everything needed was read
	switch {
	case err != nil:
		return nil, err
	case response.StatusCode >= http.StatusBadRequest:
		return nil, fmt.Errorf("%w: status %d; the challenge response must be served there", errWrongResponse, response.StatusCode)
	case !keyAuthorization.Match(body):
		return nil, fmt.Errorf("%w: status %d, but the text is not a key authorization; another server may respond there", errWrongResponse, response.StatusCode)
	}
	response.Body = io.NopCloser(bytes.NewReader(body))
	return response, nil
}

const acmeProblems = "urn:ietf:params:acme:error:"

// validationProblem tells the client why a validation failed. A nil cause means that
// it found no free slot. Other errors may quote what the server sent, so they are
// not repeated.
func validationProblem(url string, cause error) error {
	kind, why := "connection", "the server does not speak HTTP, or it closed the connection"
	var (
		dns     *net.DNSError
		dial    *net.OpError
		timeout net.Error
	)
	switch {
	case cause == nil:
		kind, why = "rateLimited", "too many validations are waiting at this member; try again in a minute"
	case errors.Is(cause, errWrongResponse):
		kind, why = "incorrectResponse", cause.Error()
	case errors.Is(cause, errAddressNotAllowed):
		why = cause.Error()
	case errors.As(cause, &dns):
		kind, why = "dns", dns.Error()
	case errors.As(cause, &timeout) && timeout.Timeout():
		why = "no response in time: port 80 must be reachable from every member"
	case errors.As(cause, &dial) && dial.Op == "dial":
		why = dial.Error() + ": port 80 must be reachable from every member"
	}
	return newProblem(kind, fmt.Errorf("%s: %s", url, strings.TrimPrefix(why, "ca: ")))
}

func newProblem(kind string, cause error) *acme.Error {
	return &acme.Error{Type: acmeProblems + kind, Detail: cause.Error(), Status: http.StatusBadRequest, Err: cause}
}

// client returns a client without keep-alive, since names are rarely validated
// twice.
func (v *validator) client() *http.Client {
	return &http.Client{
		Timeout: fetchTimeout,
		Transport: &http.Transport{
			DialContext: v.dial, DisableKeepAlives: true, MaxResponseHeaderBytes: maxHeader,
			TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, // RFC 8555: a redirect may lead to a server without a valid certificate
		},
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if port := r.URL.Port(); len(via) > maxRedirects || port != "" && port != "80" && port != "443" {
				return fmt.Errorf("%w: redirect %d leads to %s", errAddressNotAllowed, len(via), r.URL.Host)
			}
			return nil
		},
	}
}

// dial connects to the first address of a host that accepts. It connects to the
// address that it has checked, not to the name, which may lead elsewhere a moment
// later.
func (v *validator) dial(ctx context.Context, network, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	addresses, err := v.resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	var first error
	for _, to := range addresses {
		conn, err := v.connect(ctx, network, to, port)
		if err == nil {
			return conn, nil
		}
		first = cmp.Or(first, err)
	}
	return nil, first
}

func (v *validator) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if address, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{address}, nil
	}
	addresses, err := v.network.LookupNetIP(ctx, "ip", host)
	if err == nil && len(addresses) == 0 {
		err = &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
	}
	return addresses, err
}

func (v *validator) connect(ctx context.Context, network string, to netip.Addr, port string) (net.Conn, error) {
	if err := v.policy().checkAddress(to); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return v.network.DialContext(ctx, network, net.JoinHostPort(to.Unmap().String(), port))
}

func (p *Policy) checkAddress(to netip.Addr) error {
	to = to.Unmap().WithZone("")
	switch {
	case containsAddress(p.Deny, to):
		return fmt.Errorf("%w: the setting acme-deny contains %s", errAddressNotAllowed, to)
	case containsAddress(p.Allow, to):
		return nil
	case to.IsLoopback(), to.IsLinkLocalUnicast(), to.IsLinkLocalMulticast(), to.IsInterfaceLocalMulticast(), to.IsMulticast(), to.IsUnspecified():
		return fmt.Errorf("%w: %s is loopback, link-local or multicast, and the setting acme-allow does not contain it", errAddressNotAllowed, to)
	}
	return nil
}

func (v requestClient) Get(url string) (*http.Response, error) { return v(url) }

func (requestClient) LookupTxt(string) ([]string, error) { return nil, errNotSupported }

func (requestClient) TLSDial(_, _ string, _ *tls.Config) (*tls.Conn, error) {
	return nil, errNotSupported
}
