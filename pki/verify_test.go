// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/profile"
)

// anotherMember opens another member of a's cluster, which has the cluster key.
func anotherMember(t testing.TB, a *Authority, member uint64) *Authority {
	t.Helper()
	c := a.config
	c.Dir, c.MemberID, c.Name = filepath.Join(t.TempDir(), "pki"), member, "blue"
	copyFile(t, filepath.Join(a.config.Dir, clusterkey.File), filepath.Join(c.Dir, clusterkey.File))
	return open(t, c)
}

func TestPeerTLS_IdentifiesBothMembers(t *testing.T) {
	green := open(t, testConfig(t))
	blue := anotherMember(t, green, 2)
	for _, want := range []uint64{2, 0} {
		listener, dialer := blue.PeerListenerTLS(), green.PeerDialTLS(want)
		listener.NextProtos, dialer.NextProtos = []string{"cleat-raft/1", "h2"}, []string{"cleat-raft/1"}
		caller, called := state(&listener.VerifyConnection), state(&dialer.VerifyConnection)
		if serverErr, clientErr := accept(t, listener, dialer); serverErr != nil || clientErr != nil {
			t.Fatalf("server: %v; client: %v", serverErr, clientErr)
		}
		if id, err := MemberOf(*caller); id != 1 || err != nil {
			t.Errorf("the server sees member %d, %v", id, err)
		}
		if id, err := MemberOf(*called); id != 2 || err != nil {
			t.Errorf("the client sees member %d, %v", id, err)
		}
		if called.NegotiatedProtocol != "cleat-raft/1" || called.Version != tls.VersionTLS13 {
			t.Errorf("negotiated %q over TLS version %x", called.NegotiatedProtocol, called.Version)
		}
	}
}

// state captures the connection state that verify gets.
func state(verify *func(tls.ConnectionState) error) *tls.ConnectionState {
	seen, inner := new(tls.ConnectionState), *verify
	*verify = func(c tls.ConnectionState) error {
		*seen = c
		return inner(c)
	}
	return seen
}

func TestPeerTLS_ReachesOnlyTheIntendedMember(t *testing.T) {
	c := testConfig(t)
	green := open(t, c)
	blue := anotherMember(t, green, 2)
	alice := issue(t, green, Client, named("alice"))
	web := signFor(t, green, Server, profile.Subject{Name: "web", SANs: []string{"localhost"}}, -time.Hour, time.Hour)
	expired := signFor(t, green, Peer, blue.own.subject(), -time.Hour, -time.Minute)
	c.ClusterID++
	foreign := open(t, c)
	stranger := open(t, testConfig(t))
	for name, test := range map[string]struct {
		listener tls.Certificate
		reason   string
	}{
		"another member":                        {green.own.identity.Load().certificate, ReasonBadCertificate},
		"a client":                              {alice, ReasonWrongUsage},
		"a service":                             {*web, ReasonWrongUsage},
		"the member, expired":                   {*expired, ReasonExpired},
		"a member of another cluster":           {foreign.own.identity.Load().certificate, ReasonBadCertificate},
		"a member of a cluster with another CA": {stranger.own.identity.Load().certificate, ReasonUnknownAuthority},
	} {
		t.Run(name, func(t *testing.T) {
			listener := &tls.Config{Certificates: []tls.Certificate{test.listener}, ClientAuth: tls.RequireAnyClientCert}
			if _, err := accept(t, listener, green.PeerDialTLS(2)); RefusalReason(err) != test.reason {
				t.Errorf("reason %q (%v), want %q", RefusalReason(err), err, test.reason)
			}
		})
	}
}

func TestPeerTLS_RefusesARemovedMemberOnBothSides(t *testing.T) {
	c := testConfig(t)
	var removed atomic.Uint64
	c.Removed = func(member uint64) bool { return removed.Load() == member }
	green := open(t, c)
	blue := anotherMember(t, green, 2)
	listener, dialer := green.PeerListenerTLS(), green.PeerDialTLS(2)
	if serverErr, clientErr := accept(t, listener, blue.PeerDialTLS(1)); serverErr != nil || clientErr != nil {
		t.Fatalf("server: %v; client: %v", serverErr, clientErr)
	}
	blue.trust.isRemoved = nil // it does not know of the removal yet
	removed.Store(2)
	atThePeerListener, _ := accept(t, listener, blue.PeerDialTLS(1))
	asAClient, _ := accept(t, green.ClientListenerTLS(), blue.PeerDialTLS(1))
	atTheCA, _ := accept(t, green.CAListenerTLS(), blue.PeerDialTLS(1))
	_, dialled := accept(t, blue.PeerListenerTLS(), dialer)
	for where, err := range map[string]error{"at the peer listener": atThePeerListener, "at the client listener": asAClient, "at the CA listener": atTheCA, "dialled": dialled} {
		if RefusalReason(err) != ReasonRevoked {
			t.Errorf("%s: reason %q (%v), want %q", where, RefusalReason(err), err, ReasonRevoked)
		}
	}
}

func TestMemberOf_RefusesOtherConnections(t *testing.T) {
	a := open(t, testConfig(t))
	alice := issue(t, a, Client, named("alice"))
	for name, c := range map[string]tls.ConnectionState{
		"nobody": {}, "a client": {PeerCertificates: []*x509.Certificate{alice.Leaf}},
	} {
		if id, err := MemberOf(c); !errors.Is(err, ErrNotMember) {
			t.Errorf("%s: %d, %v, want ErrNotMember", name, id, err)
		}
	}
}

func copyFile(t testing.TB, from, to string) {
	t.Helper()
	text, err := os.ReadFile(from)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(to), 0o700)
	}
	if err == nil {
		err = os.WriteFile(to, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Only the holder of a removed member's key learns of the removal.
func TestRemovalProtocol_AcceptsOnlyRemovedMembers(t *testing.T) {
	c := testConfig(t)
	var removed atomic.Uint64
	c.Removed = func(member uint64) bool { return removed.Load() == member }
	green := open(t, c)
	blue := anotherMember(t, green, 2)
	blue.trust.isRemoved = nil // it was away
	foreign, stranger := c, testConfig(t)
	foreign.ClusterID, foreign.MemberID = c.ClusterID+1, 2
	stranger.MemberID = 2
	ask := func(shown tls.Certificate) error {
		dialer := blue.PeerDialTLS(1)
		dialer.NextProtos = []string{RemovalProtocol}
		dialer.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &shown, nil }
		err, _ := accept(t, green.PeerListenerTLS(), dialer)
		return err
	}
	member := blue.own.identity.Load().certificate
	if err := ask(member); RefusalReason(err) != ReasonBadCertificate {
		t.Errorf("before the removal: %v", err)
	}
	removed.Store(2)
	if err := ask(member); err != nil {
		t.Errorf("after the removal: %v", err)
	}
	if err := ask(*signFor(t, green, Peer, blue.own.subject(), -time.Hour, -time.Minute)); err != nil {
		t.Errorf("with an expired certificate: %v", err)
	}
	for name, shown := range map[string]tls.Certificate{
		"another member":                        green.own.identity.Load().certificate,
		"a client":                              issue(t, green, Client, named("alice")),
		"a member of another cluster":           open(t, foreign).own.identity.Load().certificate,
		"a member of a cluster with another CA": open(t, stranger).own.identity.Load().certificate,
	} {
		if err := ask(shown); RefusalReason(err) == "" {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestParseMember_RefusesTwoURIs(t *testing.T) {
	uri := leafOf(open(t, testConfig(t))).URIs[0]
	two := &x509.Certificate{SerialNumber: big.NewInt(7), URIs: []*url.URL{uri, uri}}
	if _, id, err := parseMember(two); RefusalReason(err) != ReasonBadCertificate {
		t.Errorf("a certificate with two URIs is of member %d (%v)", id, err)
	}
}
