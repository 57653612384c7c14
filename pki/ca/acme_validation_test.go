// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	smallstep "github.com/smallstep/certificates/acme"
	"golang.org/x/crypto/acme"
)

// testNetwork is the network of the validations in tests. It knows only names and
// servers of the tests, and records where else a validation would have gone.
type testNetwork struct {
	names   map[string]string // name -> address
	servers []string          // address:port

	mu    sync.Mutex
	tried []string // under mu: addresses to which a connection was tried
}

// ownNetwork returns a network that has only these servers.
func ownNetwork(servers ...string) *testNetwork {
	return &testNetwork{servers: servers, names: map[string]string{
		"localhost": "127.0.0.1", "metadata.example.internal": "169.254.169.254", "elsewhere.example.internal": "192.0.2.1",
	}}
}

func (n *testNetwork) LookupNetIP(_ context.Context, _, host string) ([]netip.Addr, error) {
	if address := n.names[host]; address != "" {
		return []netip.Addr{netip.MustParseAddr(address)}, nil
	}
	return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

func (n *testNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	n.mu.Lock()
	n.tried = append(n.tried, address)
	n.mu.Unlock()
	if !slices.Contains(n.servers, address) {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

func (n *testNetwork) connections() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.tried)
}

func TestACMEValidation_ReportsForbiddenAddresses(t *testing.T) {
	p := local(t)
	p.Allow = nil
	c := registered(t, cluster(t, 1, p))
	order, err := c.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	az, err := c.GetAuthorization(t.Context(), order.AuthzURLs[0])
	if err != nil {
		t.Fatal(err)
	}
	before := challenges(t).asked.Load()
	ch, err := c.Accept(t.Context(), az.Challenges[0])
	if err != nil || ch.Status != acme.StatusInvalid || !strings.Contains(fmt.Sprint(ch.Error), "acme-allow") {
		t.Errorf("%+v, %v", ch, err)
	}
	if challenges(t).asked.Load() != before {
		t.Error("the validator connected to the loopback address")
	}
}

func TestACMEValidation_ConnectsOnlyToAllowedAddresses(t *testing.T) {
	secret := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "secret of the machine") // the validator is gone
	}))
	defer secret.Close()
	to := http.RedirectHandler(secret.URL, http.StatusFound)
	away := httptest.NewServer(to)
	defer away.Close()
	loopback := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}
	servers := []string{secret.Listener.Addr().String(), away.Listener.Addr().String()}
	for name, c := range map[string]struct {
		policy Policy
		url    string
		want   string
	}{
		"loopback":                    {Policy{}, secret.URL, "acme-allow does not contain it"},
		"loopback by name":            {Policy{}, strings.Replace(secret.URL, "127.0.0.1", "localhost", 1), "acme-allow does not contain it"},
		"loopback as an IPv6 address": {Policy{}, strings.Replace(secret.URL, "127.0.0.1", "[::ffff:127.0.0.1]", 1), "acme-allow does not contain it"},
		"any address of this machine": {Policy{}, strings.Replace(secret.URL, "127.0.0.1", "0.0.0.0", 1), "acme-allow does not contain it"},
		"link-local":                  {Policy{}, "http://169.254.169.254/", "acme-allow does not contain it"},
		"link-local by name":          {Policy{}, "http://metadata.example.internal/", "acme-allow does not contain it"},
		"a denied network":            {Policy{Deny: []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}}, "http://elsewhere.example.internal/", "acme-deny"},
		"denied though allowed":       {Policy{Allow: loopback, Deny: loopback}, secret.URL, "acme-deny"},
		"a redirect to another port":  {Policy{Allow: loopback}, away.URL, "redirect"},
		"not a key authorization":     {Policy{Allow: loopback}, secret.URL, "not a key authorization"},
	} {
		network := ownNetwork(servers...)
		f := &validator{policy: func() *Policy { return &c.policy }, slots: make(chan struct{}, 1), network: network}
		response, err := f.withContext(t.Context()).Get(c.url)
		if err == nil {
			_ = response.Body.Close()
		}
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v", name, err)
		}
		if tried := network.connections(); strings.Contains(c.want, "acme-") && len(tried) != 0 {
			t.Errorf("%s: connected to %v", name, tried)
		}
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	f := &validator{policy: func() *Policy { return &Policy{Allow: loopback} }, slots: make(chan struct{}, 1), network: ownNetwork(servers...)}
	if _, err := f.withContext(over).Get(secret.URL); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled request: %v", err)
	}
}

// begun returns the challenge of a new order for 127.0.0.2, with its URLs.
func begun(t *testing.T, c *acme.Client) (*acme.Order, *acme.Challenge) {
	t.Helper()
	order, err := c.AuthorizeOrder(t.Context(), acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	az, err := c.GetAuthorization(t.Context(), order.AuthzURLs[0])
	if err != nil {
		t.Fatal(err)
	}
	return order, az.Challenges[0]
}

func TestACMEValidation_FailureIsFinalAndNamesTheCause(t *testing.T) {
	c := registered(t, cluster(t, 1, local(t)))
	order, ch := begun(t, c)
	other, err := c.HTTP01ChallengeResponse("another")
	if err != nil {
		t.Fatal(err)
	}
	for _, cause := range []struct{ response, want string }{{"hello", "not a key authorization"}, {other, "of another account or order"}} {
		challenges(t).set(c.HTTP01ChallengePath(ch.Token), cause.response)
		got, err := c.Accept(t.Context(), ch)
		if err != nil || got.Status != acme.StatusInvalid || !strings.Contains(fmt.Sprint(got.Error), cause.want) {
			t.Errorf("the challenge: %+v, %v, want %q", got, err, cause.want)
		}
		az, err := c.GetAuthorization(t.Context(), order.AuthzURLs[0])
		if err != nil || az.Status != acme.StatusInvalid || !strings.Contains(fmt.Sprint(az.Challenges[0].Error), cause.want) {
			t.Errorf("the authorization: %+v, %v", az, err)
		}
		if got, err := c.GetOrder(t.Context(), order.URI); err != nil || got.Status != acme.StatusInvalid || !strings.Contains(fmt.Sprint(got.Error), cause.want) {
			t.Errorf("the order: %+v, %v", got, err)
		}
		order, ch = begun(t, c)
	}
}

func TestACMEValidation_DoesNotBeginWhenAClientReadsTheChallenge(t *testing.T) {
	c := registered(t, cluster(t, 1, local(t)))
	order, ch := begun(t, c)
	before := challenges(t).asked.Load()
	if got, err := c.GetChallenge(t.Context(), ch.URI); err != nil || got.Status != acme.StatusPending || got.Error != nil {
		t.Errorf("%+v, %v", got, err)
	}
	if challenges(t).asked.Load() != before {
		t.Error("the challenge was validated")
	}
	if err := prove(t.Context(), t, c, order.AuthzURLs[0]); err != nil {
		t.Errorf("afterwards: %v", err)
	}
}

func TestACMEValidation_TriesAgainBriefly(t *testing.T) {
	right, asked := "token."+strings.Repeat("a", 43), 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked++
		if asked < 3 {
			w.WriteHeader(http.StatusNotFound)
		}
		_, _ = io.WriteString(w, right) // the validator is gone
	}))
	defer server.Close()
	v := &validator{
		policy: func() *Policy { return &Policy{Allow: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}} },
		slots:  make(chan struct{}, 1), network: ownNetwork(server.Listener.Addr().String()),
	}
	if _, err := v.withContext(t.Context()).Get(server.URL); err == nil || !strings.Contains(err.Error(), "status 404") {
		t.Errorf("without another attempt: %v", err)
	}
	asked, v.delays = 0, []time.Duration{time.Millisecond, time.Millisecond}
	if _, err := v.withContext(t.Context()).Get(server.URL); err != nil || asked != 3 {
		t.Errorf("after %d attempts: %v", asked, err)
	}
}

func TestACMEValidation_WaitsForAFreeSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := &validator{policy: func() *Policy { return new(Policy) }, slots: make(chan struct{}, 1), network: ownNetwork()}
		get := func() <-chan error {
			done := make(chan error, 1)
			go func() {
				_, err := v.withContext(t.Context()).Get("http://gone.example.internal/")
				done <- err
			}()
			return done
		}
		v.slots <- struct{}{}
		waits := get()
		time.Sleep(validationTimeout / 2)
		synctest.Wait()
		if len(waits) != 0 {
			t.Fatalf("the validation did not wait: %v", <-waits)
		}
		<-v.slots
		if err := <-waits; err == nil || !strings.Contains(err.Error(), "no such host") {
			t.Errorf("with a slot: %v", err)
		}
		v.slots <- struct{}{}
		var problem *smallstep.Error
		if err := <-get(); !errors.As(err, &problem) || problem.Type != acmeProblems+"rateLimited" {
			t.Errorf("when no slot becomes free: %v", err)
		}
	})
}

// deadlineRecorder records the deadline for reading the request.
type deadlineRecorder struct {
	*httptest.ResponseRecorder
	deadline time.Time
}

func (r *deadlineRecorder) SetReadDeadline(at time.Time) error {
	r.deadline = at
	return nil
}

func TestACMEValidation_OutlivesTheDeadlineForTheRequest(t *testing.T) {
	s, w := one(t), &deadlineRecorder{ResponseRecorder: httptest.NewRecorder()}
	handler := s.countResponses(s.acmeContext(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})))
	handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/acme/acme/challenge/a/b", nil))
	if left := time.Until(w.deadline); left < validationTimeout {
		t.Errorf("net/http cancels the request in %v, a validation takes up to %v", left, validationTimeout)
	}
}
