// SPDX-License-Identifier: Apache-2.0

package peer

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/cleatd/cleat/internal/backoff"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/raft"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// authority is a test CA whose certificates can expire after seconds.
type authority struct {
	key  *ecdsa.PrivateKey
	root *x509.Certificate
	pool *x509.CertPool
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root"}, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), KeyUsage: x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	root, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	a := &authority{key: key, root: root, pool: x509.NewCertPool()}
	a.pool.AddCert(root)
	return a
}

// identity is one member's Credentials. It issues a new certificate for each
// handshake.
type identity struct {
	*authority
	t      *testing.T
	member uint64
	life   time.Duration
	shown  atomic.Int64

	revoked atomic.Pointer[func(*x509.Certificate) bool] // nil: none
	doubts  atomic.Int64
}

func (i *identity) issue() (*tls.Certificate, error) {
	i.shown.Add(1)
	uri, err := url.Parse(fmt.Sprintf("spiffe://%016x/member/%016x", 7, i.member))
	if err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), URIs: []*url.URL{uri},
		NotBefore: time.Now().Add(-time.Minute), NotAfter: time.Now().Add(i.life),
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, i.root, key.Public(), i.key)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

func (i *identity) verify(want uint64) func(tls.ConnectionState) error {
	return func(c tls.ConnectionState) error {
		if _, err := c.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: i.pool, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}); err != nil {
			return err
		}
		if id, err := pki.MemberOf(c); err != nil || want != 0 && id != want {
			return fmt.Errorf("member %d, want %d: %w", id, want, err)
		}
		return nil
	}
}

func (i *identity) PeerListenerTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ClientAuth: tls.RequireAnyClientCert, VerifyConnection: i.verify(0),
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return i.issue() },
	}
}

func (i *identity) PeerDialTLS(member uint64) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, InsecureSkipVerify: true, VerifyConnection: i.verify(member),
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return i.issue() },
	}
}

func (i *identity) Revoked(c *x509.Certificate) bool {
	refuses := i.revoked.Load()
	return refuses != nil && (*refuses)(c)
}

func (i *identity) CertificateRejected() { i.doubts.Add(1) }

// start returns a started transport and its address.
func start(t *testing.T, i *identity, response response) (*Transport, string) {
	t.Helper()
	return startWith(t, i, Services{HandleCall: response})
}

type response = func(ctx context.Context, from uint64, request []byte) ([]byte, error)

func startWith(t *testing.T, c Credentials, s Services) (*Transport, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	d := New(slog.New(slog.NewTextHandler(t.Output(), nil)), nil)
	s.RegisterMember, s.RegisterJoin = func(grpc.ServiceRegistrar) {}, func(grpc.ServiceRegistrar) {}
	d.Start(c, s, l)
	t.Cleanup(func() {
		if err := d.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			t.Error(err)
		}
	})
	return d, l.Addr().String()
}

func echo(_ context.Context, from uint64, request []byte) ([]byte, error) {
	return fmt.Appendf(nil, "%d said %s", from, request), nil
}

func timeout(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testprocess.Timeout)
	t.Cleanup(cancel)
	return ctx
}

func TestTransport_IdentifiesMembersByCertificate(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	two, at := start(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, echo)
	for range 3 {
		got, err := one.Call(timeout(t), 2, at, []byte("hello"))
		if err != nil || string(got) != "1 said hello" {
			t.Fatalf("%q, %v", got, err)
		}
	}
	if n := one.conns.count(func(*conn) bool { return true }); n != 1 {
		t.Errorf("%d connections, want 1 for all calls", n)
	}
	near, err := one.Dial(timeout(t), 0, at)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := near.Write([]byte("raft")); err != nil {
		t.Fatal(err)
	}
	far, err := two.Accept()
	if err != nil {
		t.Fatal(err)
	}
	got := make([]byte, 4)
	if _, err := io.ReadFull(far, got); err != nil || string(got) != "raft" {
		t.Fatalf("%q, %v", got, err)
	}
	large := bytes.Repeat([]byte("x"), 33<<20)
	if got, err := one.Call(timeout(t), 2, at, large); err != nil || len(got) != len(large)+len("1 said ") {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

// A member that takes the others for unreachable yields to the recovery of a removed one.
func TestCall_BeforeTheStartFailsNoLaterOne(t *testing.T) {
	ca := newAuthority(t)
	_, at := start(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, echo)
	one := New(slog.New(slog.DiscardHandler), nil)
	defer one.Close()
	if _, err := one.Call(timeout(t), 2, at, nil); !errors.Is(err, raft.ErrUnreachable) {
		t.Fatalf("before the start: %v", err)
	}
	none := func(grpc.ServiceRegistrar) {}
	one.Start(&identity{authority: ca, t: t, member: 1, life: time.Hour}, Services{RegisterMember: none, RegisterJoin: none})
	if _, err := one.Call(timeout(t), 2, at, nil); err != nil {
		t.Errorf("after the start: %v", err)
	}
}

func TestCall_IsUnreachedOnlyIfItWasNotSent(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	arrived, gone := make(chan struct{}, 1), make(chan struct{})
	two, at := start(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, func(ctx context.Context, _ uint64, r []byte) ([]byte, error) {
		if string(r) == "refuse" {
			return nil, errors.New("no")
		}
		arrived <- struct{}{}
		<-gone
		return nil, nil
	})
	stranger, _ := start(t, &identity{authority: newAuthority(t), t: t, member: 1, life: time.Hour}, echo)
	closed := New(slog.New(slog.DiscardHandler), nil)
	for name, call := range map[string]func() error{
		"no listener":             func() error { _, err := one.Call(timeout(t), 3, "127.0.0.1:1", nil); return err },
		"another member":          func() error { _, err := one.Call(timeout(t), 3, at, nil); return err },
		"another cluster":         func() error { _, err := stranger.Call(timeout(t), 2, at, nil); return err },
		"a transport not started": func() error { _, err := closed.Call(timeout(t), 2, at, nil); return err },
		"a stream":                func() error { _, err := stranger.Dial(timeout(t), 2, at); return err },
	} {
		err := call()
		if name == "a stream" && err == nil {
			continue // with TLS 1.3 the dialing side sees the refusal on its first read
		}
		if !errors.Is(err, raft.ErrUnreachable) {
			t.Errorf("%s: %v, want ErrUnreachable", name, err)
		}
	}
	if _, err := one.Call(timeout(t), 2, at, []byte("refuse")); err == nil || errors.Is(err, raft.ErrUnreachable) {
		t.Errorf("refused: %v", err)
	}
	responded := make(chan error, 1)
	go func() {
		_, err := one.Call(timeout(t), 2, at, []byte("wait"))
		responded <- err
	}()
	<-arrived
	two.CloseRevoked(only(1))
	if err := <-responded; err == nil || errors.Is(err, raft.ErrUnreachable) {
		t.Errorf("closed connection: %v, want an error other than ErrUnreachable", err)
	}
	close(gone)
}

// Certificates expire every few seconds while calls and a stream are running. No
// call fails, and no connection outlives its certificate.
func TestTransport_ReplacesConnectionsBeforeCertificatesExpire(t *testing.T) {
	ca := newAuthority(t)
	me := &identity{authority: ca, t: t, member: 1, life: 3 * time.Second}
	one, _ := start(t, me, echo)
	_, at := start(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, echo)
	stream, err := one.Dial(timeout(t), 2, at)
	if err != nil {
		t.Fatal(err)
	}
	for me.shown.Load() < 5 {
		if _, err := one.Call(timeout(t), 2, at, []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := stream.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the stream was not closed: %v", err)
	}
	for _, l := range one.conns.find(func(*conn) bool { return true }) {
		if time.Now().After(l.expires.Add(100 * time.Millisecond)) {
			t.Errorf("a connection outlived its certificate, which expired at %s", l.expires)
		}
	}
}

func only(member uint64) func(*x509.Certificate) bool {
	return func(c *x509.Certificate) bool { return c.URIs[0].Path == fmt.Sprintf("/member/%016x", member) }
}

func TestTransport_ClosesConnectionsOfRemovedMembers(t *testing.T) {
	ca := newAuthority(t)
	one, _ := start(t, &identity{authority: ca, t: t, member: 1, life: time.Hour}, echo)
	two, at := start(t, &identity{authority: ca, t: t, member: 2, life: time.Hour}, echo)
	near, err := one.Dial(timeout(t), 2, at)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := two.Accept(); err != nil {
		t.Fatal(err)
	}
	two.CloseRevoked(only(3))
	if two.conns.count(func(*conn) bool { return true }) != 1 {
		t.Error("another member's connection was closed")
	}
	two.CloseRevoked(only(1))
	if _, err := near.Read(make([]byte, 1)); err == nil {
		t.Error("the stream is still open")
	}
}

func TestTransport_StopsDialingARemovedMember(t *testing.T) {
	refuse := func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
	one, _ := startWith(t, &identity{authority: newAuthority(t), t: t, member: 1, life: time.Hour}, Services{HandleCall: echo, Dial: refuse})
	conns := map[uint64]*grpc.ClientConn{}
	for _, member := range []uint64{2, 3} {
		if _, err := one.Call(timeout(t), member, "127.0.0.1:1", nil); !errors.Is(err, raft.ErrUnreachable) {
			t.Fatalf("call of member %d: %v, want ErrUnreachable", member, err)
		}
		conns[member] = one.clients[peerAddress{member, "127.0.0.1:1"}].grpc
	}
	one.ReleaseRemoved(func(member uint64) bool { return member == 2 })
	for state := conns[2].GetState(); state != connectivity.Shutdown; state = conns[2].GetState() {
		if !conns[2].WaitForStateChange(timeout(t), state) {
			t.Fatalf("the client of the removed member stays in state %s", state)
		}
	}
	if conns[3].GetState() == connectivity.Shutdown {
		t.Error("another member's client was closed")
	}
	if _, err := one.Call(timeout(t), 2, "127.0.0.1:1", nil); !errors.Is(err, raft.ErrUnreachable) || len(one.clients) != 1 {
		t.Errorf("a late call of the removed member: %v, and %d clients; want ErrUnreachable and 1", err, len(one.clients))
	}
}

// The node closes the transport after its last response, which may still be in
// the connection's buffers.
func TestTransportClose_SendsFinishedResponses(t *testing.T) {
	a := newAuthority(t)
	const calls = 20
	asked, response := make(chan struct{}, calls), make(chan struct{})
	to, address := start(t, &identity{authority: a, t: t, member: 2, life: time.Hour}, func(ctx context.Context, from uint64, request []byte) ([]byte, error) {
		asked <- struct{}{}
		<-response
		return echo(ctx, from, request)
	})
	from, _ := start(t, &identity{authority: a, t: t, member: 1, life: time.Hour}, echo)
	ctx, responded := timeout(t), make(chan error, calls)
	for range calls {
		go func() {
			_, err := from.Call(ctx, 2, address, []byte("x"))
			responded <- err
		}()
	}
	for range calls {
		<-asked
	}
	close(response)
	if err := to.Close(); err != nil {
		t.Error(err)
	}
	for range calls {
		if err := <-responded; err != nil {
			t.Errorf("a response was lost: %v", err)
		}
	}
}

// The member closes its store after the transport. Several are closed at once, because it
// is a race whether gRPC would wait by itself.
func TestTransportClose_WaitsForHandlers(t *testing.T) {
	a := newAuthority(t)
	from, _ := start(t, &identity{authority: a, t: t, member: 1, life: time.Hour}, echo)
	var closing sync.WaitGroup
	defer closing.Wait()
	for range 50 {
		asked, closed := make(chan struct{}), make(chan struct{})
		var returned atomic.Bool
		to, address := start(t, &identity{authority: a, t: t, member: 2, life: time.Hour}, func(ctx context.Context, _ uint64, _ []byte) ([]byte, error) {
			defer returned.Store(true)
			close(asked)
			<-ctx.Done()
			select {
			case <-closed:
			case <-time.After(closeTimeout): // Close waits, as it should
			}
			return nil, ctx.Err()
		})
		ctx := timeout(t)
		closing.Go(func() { // Close cancels the call; a dial can time out on a busy machine
			for ctx.Err() == nil {
				if _, err := from.Call(ctx, 2, address, nil); !errors.Is(err, raft.ErrUnreachable) {
					return
				}
				_ = backoff.Sleep(ctx, 10*time.Millisecond)
			}
		})
		select {
		case <-asked:
		case <-ctx.Done():
			t.Fatal("the call did not arrive")
		}
		closing.Go(func() {
			defer close(closed)
			if err := to.Close(); err != nil || !returned.Load() {
				t.Errorf("Close returned %v; the handler had returned: %v", err, returned.Load())
			}
		})
	}
}

// CloseRevoked may run between the handshake and the registration of a connection.
// The dialing side sees the refusal on its first read, and reports that its own
// certificate was refused.
func TestTransport_RefusesCertificateRevokedDuringHandshake(t *testing.T) {
	ca := newAuthority(t)
	mine, theirs := &identity{authority: ca, t: t, member: 1, life: time.Hour}, &identity{authority: ca, t: t, member: 2, life: time.Hour}
	one, _ := start(t, mine, echo)
	refused := make(chan string, 2)
	_, at := startWith(t, theirs, Services{HandleCall: echo, OnRefusedConnection: func(reason, _ string, err error) { refused <- fmt.Sprint(reason, " ", err) }})
	first := only(1)
	theirs.revoked.Store(&first)
	near, err := one.Dial(timeout(t), 2, at)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := near.Read(make([]byte, 1)); err == nil {
		t.Error("the connection was accepted")
	}
	if got := <-refused; got != "revoked "+errRevoked.Error() {
		t.Errorf("refused with %q", got)
	}
	second := only(2)
	mine.revoked.Store(&second)
	if _, err := one.Dial(timeout(t), 2, at); !errors.Is(err, errRevoked) {
		t.Errorf("dialed: %v", err)
	}

	stranger := &identity{authority: newAuthority(t), t: t, member: 1, life: time.Hour}
	stranger.pool = ca.pool // it trusts the others, but they do not trust it
	far, _ := start(t, stranger, echo)
	conn, err := far.Dial(timeout(t), 2, at)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); err == nil || stranger.doubts.Load() != 1 || mine.doubts.Load() != 0 {
		t.Errorf("%v; CertificateRejected was called %d times for the refused member, %d for another", err, stranger.doubts.Load(), mine.doubts.Load())
	}
}
