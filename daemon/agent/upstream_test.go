// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"errors"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/internal/reason"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// fakeCluster issues certificates for members and users, as a cluster's CA does.
type fakeCluster struct {
	t    *testing.T
	root *x509.Certificate
	key  *ecdsa.PrivateKey
	id   string // in the certificates of the members that it starts
}

func newFakeCluster(t *testing.T) *fakeCluster {
	c := &fakeCluster{t: t, id: "00000000000000c1"}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	c.root, c.key = template, newKey(t)
	der, err := x509.CreateCertificate(rand.Reader, template, template, c.key.Public(), c.key)
	if err == nil {
		c.root, err = x509.ParseCertificate(der)
	}
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func newKey(t *testing.T) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

// issue returns a certificate with its key in PEM.
func (c *fakeCluster) issue(name string, uris ...*url.URL) []byte {
	c.t.Helper()
	key := newKey(c.t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, URIs: uris,
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(time.Hour),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, c.root, key.Public(), c.key)
	if err != nil {
		c.t.Fatal(err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		c.t.Fatal(err)
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
}

// fakeMember answers the member list and reads.
type fakeMember struct {
	pb.UnimplementedClusterServer
	pb.UnimplementedKVServer
	pb.UnimplementedLeaseServer

	endpoint  string
	server    *grpc.Server
	alone     atomic.Bool                    // it has no quorum
	hangs     atomic.Bool                    // it responds to no member list
	closed    atomic.Bool                    // its cluster has handed over
	arrivals  atomic.Pointer[sync.WaitGroup] // if set, member lists wait for each other
	lists     atomic.Int64                   // member lists that it has returned
	ranges    atomic.Int64                   // requests that it has received
	responses chan error                     // of Range; nil: no error at once
}

func (c *fakeCluster) startMember(id string) *fakeMember {
	c.t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		c.t.Fatal(err)
	}
	return c.startMemberOn(l, id)
}

func (c *fakeCluster) startMemberOn(l net.Listener, id string) *fakeMember {
	c.t.Helper()
	text := c.issue("member-"+id, &url.URL{Scheme: "spiffe", Host: c.id, Path: "/member/" + id})
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		c.t.Fatal(err)
	}
	m := &fakeMember{endpoint: "https://" + l.Addr().String()}
	m.server = grpc.NewServer(grpc.Creds(credentials.NewTLS(&tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert})))
	pb.RegisterClusterServer(m.server, m)
	pb.RegisterKVServer(m.server, m)
	pb.RegisterLeaseServer(m.server, m)
	go func() { _ = m.server.Serve(l) }() // it ends with the test
	c.t.Cleanup(m.server.Stop)
	return m
}

func (m *fakeMember) MemberList(ctx context.Context, r *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	if m.hangs.Load() {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	if all := m.arrivals.Load(); all != nil {
		all.Done()
		all.Wait()
	}
	needsLeader := r.Linearizable || len(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)) > 0
	if m.alone.Load() && needsLeader {
		return nil, status.Error(codes.Unavailable, "etcdserver: no leader")
	}
	m.lists.Add(1)
	return new(pb.MemberListResponse), nil
}

func (m *fakeMember) LeaseKeepAlive(pb.Lease_LeaseKeepAliveServer) error {
	if m.closed.Load() {
		return reason.Error(codes.FailedPrecondition, reason.HandedOver, "cleat: this cluster has handed over")
	}
	return nil
}

func (m *fakeMember) Range(ctx context.Context, _ *pb.RangeRequest) (*pb.RangeResponse, error) {
	m.ranges.Add(1)
	if m.responses == nil {
		return new(pb.RangeResponse), nil
	}
	select {
	case err := <-m.responses:
		return new(pb.RangeResponse), err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// connect returns an upstream connection for a user with these endpoints.
func (c *fakeCluster) connect(endpoints ...string) *upstream {
	c.t.Helper()
	dir := c.t.TempDir()
	about, err := json.Marshal(map[string]any{"format": 1, "endpoints": endpoints, "door": "127.0.0.1:1", "fixed": true})
	if err != nil {
		c.t.Fatal(err)
	}
	for name, text := range map[string][]byte{
		"client.pem": c.issue("alice"), "ca.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.root.Raw}), "bundle.json": about,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), text, 0o600); err != nil {
			c.t.Fatal(err)
		}
	}
	b, err := client.Load(dir)
	if err != nil {
		c.t.Fatal(err)
	}
	u, err := newUpstream(b, prometheus.NewCounter(prometheus.CounterOpts{Name: "dials"}))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = u.Close() }) // nobody uses it any more
	return u
}

func get(t *testing.T, u *upstream) error {
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	defer cancel()
	_, err := pb.NewKVClient(router{member: u}).Range(ctx, new(pb.RangeRequest))
	return err
}

// hangingEndpoint accepts connections and answers nothing.
func hangingEndpoint(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return "https://" + l.Addr().String()
}

func TestUpstream_SkipsMembersThatHangOrAreDown(t *testing.T) {
	c := newFakeCluster(t)
	m := c.startMember("0000000000000001")
	u := c.connect(hangingEndpoint(t), "https://"+testprocess.ClosedAddress(t), m.endpoint)
	if err := get(t, u); err != nil {
		t.Fatal(err)
	}
	got, connected := u.current()
	if want := (Member{Cluster: "00000000000000c1", ID: "0000000000000001", Name: "member-0000000000000001", Address: m.endpoint[len("https://"):]}); got != want || !connected {
		t.Errorf("connected to %+v, %v; want %+v", got, connected, want)
	}
}

func TestUpstream_WaitsForAMemberThatRestarts(t *testing.T) {
	c := newFakeCluster(t)
	m := c.startMember("0000000000000001")
	u := c.connect(m.endpoint)
	for range 3 {
		if err := get(t, u); err != nil {
			t.Fatal(err)
		}
		m.server.GracefulStop()
		response := make(chan error, 1)
		go func() { response <- get(t, u) }()
		l, err := net.Listen("tcp", m.endpoint[len("https://"):])
		if err != nil {
			t.Fatal(err)
		}
		m = c.startMemberOn(l, "0000000000000001")
		if err := <-response; err != nil {
			t.Fatal(err)
		}
	}
}

// The member has the request when its connection ends, so nobody may repeat it.
func TestUpstream_RepeatsNoRequestOfUnknownOutcome(t *testing.T) {
	c := newFakeCluster(t)
	one, two := c.startMember("0000000000000001"), c.startMember("0000000000000002")
	one.responses, two.responses = make(chan error), make(chan error)
	u := c.connect(one.endpoint, two.endpoint)
	response := make(chan error, 1)
	go func() { response <- get(t, u) }()
	testprocess.Eventually(t, "a member has the request", func() error {
		if one.ranges.Load()+two.ranges.Load() == 0 {
			return context.DeadlineExceeded
		}
		return nil
	})
	for _, m := range []*fakeMember{one, two} {
		if m.ranges.Load() > 0 {
			m.server.Stop()
		}
	}
	if err := <-response; status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
	if n := one.ranges.Load() + two.ranges.Load(); n != 1 {
		t.Errorf("the request was sent %d times", n)
	}
}

// A revocation closes the connections of valid certificates only, so none may outlive its
// own.
func TestUpstream_ReplacesConnectionsBeforeTheirCertificateExpires(t *testing.T) {
	c := newFakeCluster(t)
	m := c.startMember("0000000000000001")
	m.responses = make(chan error)
	u := c.connect(m.endpoint)
	first := u.currentLink()
	running := make(chan error, 1)
	go func() { running <- get(t, u) }()
	testprocess.Eventually(t, "the member has the request", func() error {
		if m.ranges.Load() == 0 {
			return context.DeadlineExceeded
		}
		return nil
	})
	if err := u.replace(); err != nil {
		t.Fatal(err)
	}
	go func() { m.responses <- nil }()
	if err := <-running; err != nil {
		t.Errorf("the request that ran during the change: %v", err)
	}
	go func() { m.responses <- nil }()
	if err := get(t, u); err != nil || u.currentLink() == first {
		t.Errorf("the next request: %v", err)
	}
	u.mu.Lock()
	first.expires = time.Now()
	u.mu.Unlock()
	if err := u.replace(); err != nil {
		t.Fatal(err)
	}
	if _, err := awaitQuorum(t.Context(), router{member: u}); err != nil { // which waits for the connection
		t.Fatal(err)
	}
	u.mu.Lock()
	last := u.link
	last.expires = time.Now()
	u.mu.Unlock()
	if err := u.replace(); err != nil {
		t.Fatal(err)
	}
	testprocess.Eventually(t, "the connection whose certificate has expired is closed", func() error {
		if s := last.GetState(); s != connectivity.Shutdown {
			return errors.New(s.String())
		}
		return nil
	})
}

func TestUpstream_SaysWhyThereIsNoMember(t *testing.T) {
	c, other := newFakeCluster(t), newFakeCluster(t)
	for name, at := range map[string]struct {
		endpoint, want string
		cause          reason.Reason
	}{
		"nobody listens":  {"https://" + testprocess.ClosedAddress(t), "connection refused", reason.NotServing},
		"another cluster": {other.startMember("0000000000000001").endpoint, "not a member of this cluster", reason.AgentNeedsLogin},
		"it hangs":        {hangingEndpoint(t), "no response yet", reason.NotServing},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			u := c.connect(at.endpoint)
			if err := get(t, u); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), at.want) || !strings.Contains(err.Error(), at.endpoint) {
				t.Errorf("got %v, want %q", err, at.want)
			}
			if _, why := u.problem(); why != at.cause {
				t.Errorf("reason %q, want %q", why, at.cause)
			}
		})
	}
}

// overdue is a context whose deadline has passed, but whose timer has not run yet.
type overdue struct{ context.Context }

func (overdue) Deadline() (time.Time, bool) { return time.Unix(1, 0), true }

// Its timeout would replace the cause for which the earlier attempts have failed.
func TestDial_ReportsNoAttemptAfterItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		members := []candidate{{endpoint: "https://127.0.0.1:1"}} // the dial fails before it opens a socket
		_, err := dialNearest(overdue{ctx}, members, new(tls.Config), func(err error) { t.Errorf("it reports %v", err) })
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want a timeout", err)
		}
	})
}

func TestUpstream_SaysWhenALoginIsNeeded(t *testing.T) {
	u := newFakeCluster(t).connect("https://" + testprocess.ClosedAddress(t))
	refused := &link{failure: &net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")}}
	replacedRoot := &link{failure: x509.UnknownAuthorityError{}}
	for _, err := range []error{u.refused(refused), u.unreachable(replacedRoot)} {
		if got := reason.Attached(err); got != reason.AgentNeedsLogin {
			t.Errorf("%v has the reason %q", err, got)
		}
	}
}
