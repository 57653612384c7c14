// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/test/support/testca"
)

// watchingClient is a client over TLS with an open watch, and another one
// through the gateway.
type watchingClient struct {
	client *clientv3.Client
	watch  clientv3.WatchChan
	web    io.ReadCloser

	watchCtx context.Context // ends when the gateway's watch has lasted too long
}

// connectWatching opens both watches and waits until they have started.
func (m *testMember) connectWatching(files *tls.Config) *watchingClient {
	m.t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: m.d.process.Listeners.ClientURLs(), TLS: files, DialTimeout: testTimeout, Logger: zap.NewNop()})
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = c.Close() })
	g := &watchingClient{client: c, watch: c.Watch(testContext(m.t), "w", clientv3.WithCreatedNotify())}
	if r := nextResponse(m.t, g.watch); !r.Created {
		m.t.Fatalf("the watch was not created: %+v", r)
	}
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: files.Clone(), DisableKeepAlives: true}}
	g.watchCtx = testContext(m.t)
	ask, err := http.NewRequestWithContext(g.watchCtx, http.MethodPost, m.d.process.Listeners.ClientURLs()[0]+"/v3/watch", strings.NewReader(`{"create_request":{"key":"dw=="}}`))
	if err != nil {
		m.t.Fatal(err)
	}
	ask.Header.Set("Content-Type", "application/json")
	response, err := web.Do(ask)
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = response.Body.Close() })
	if _, err := response.Body.Read(make([]byte, 1)); err != nil {
		m.t.Fatal(err)
	}
	g.web = response.Body
	return g
}

// checkRefusedAsRevoked fails unless the member refuses the certificate as
// revoked and counts that.
func (m *testMember) checkRefusedAsRevoked(files *tls.Config) {
	m.t.Helper()
	before := m.refusedAsRevoked()
	conn, err := tls.Dial("tcp", m.d.process.Listeners.Named(listen.Client)[0].Addr().String(), files)
	if err == nil {
		_ = conn.SetReadDeadline(time.Now().Add(testTimeout))
		_, err = conn.Read(make([]byte, 1)) // in TLS 1.3 the client learns of its refusal here
		_ = conn.Close()
	}
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		m.t.Errorf("%s accepts it: %v", m.d.process.Config().Name, err)
	}
	m.awaitStatus(func(*admin.StatusResponse) error {
		if n := m.refusedAsRevoked(); n <= before {
			return fmt.Errorf("%v refusals are counted, %v before", n, before)
		}
		return nil
	})
}

// refusedAsRevoked returns the metric of the client listener.
func (m *testMember) refusedAsRevoked() float64 {
	m.t.Helper()
	families, err := m.member().Registry.Gather()
	if err != nil {
		m.t.Fatal(err)
	}
	for _, f := range families {
		for _, sample := range f.Metric {
			if f.GetName() == "cleat_tls_refused_total" && sample.Label[0].GetValue() == "revoked" {
				return sample.GetCounter().GetValue()
			}
		}
	}
	return 0
}

func (m *testMember) revoke(serial string) {
	m.t.Helper()
	r, err := m.adminClient().RevokeCertificate(testContext(m.t), &admin.RevokeCertificateRequest{Certificate: serial, Reason: "key-compromise"})
	if err != nil || len(r.Certificates) != 1 || r.Certificates[0].Revoked == nil {
		m.t.Fatalf("%v, %v", r, err)
	}
}

// serialOf returns the serial number of the client's certificate.
func serialOf(files *tls.Config) string {
	leaf, err := x509.ParseCertificate(files.Certificates[0].Certificate[0])
	if err != nil {
		panic(err) // it was read before
	}
	return leaf.SerialNumber.String()
}

// serial returns the serial number of the member's certificate.
func (m *testMember) serial() string {
	for _, c := range m.member().certificates.authority.Certificates() {
		if c.Kind == "member" {
			return c.SerialNumber.String()
		}
	}
	return ""
}

// awaitRevoked waits until the member's CRL has the certificate.
func (m *testMember) awaitRevoked(serial string) {
	m.t.Helper()
	m.awaitStatus(func(*admin.StatusResponse) error {
		der, err := m.member().certificates.authority.CRL("")
		if err != nil {
			return err
		}
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return err
		}
		for _, e := range list.RevokedCertificateEntries {
			if e.SerialNumber.String() == serial {
				return nil
			}
		}
		return fmt.Errorf("list %v has %d entries, without %s", list.Number, len(list.RevokedCertificateEntries), serial)
	})
}

// The state recognizes a revocation by the name of its bucket, which package pki chooses.
func TestRevocation_IsCountedByTheState(t *testing.T) {
	m := startMember(t, testOptions(t, shortDir(t)))
	m.awaitStatus(func(*admin.StatusResponse) error { return want(m.member().storage.machine.Format(), state.Format) })
	version := func() uint64 { return m.member().storage.machine.Revocations().Version }
	before := version()
	alice := m.issue()
	must(t, want(version(), before))
	m.revoke(serialOf(alice))
	must(t, want(version(), before+1))
	outside := testca.Root(t, "corp").Client(t, "bob")
	_, err := m.member().certificates.authority.Revoke(testContext(t), pki.RevokeRequest{DER: outside.Raw, Outside: true})
	must(t, err, want(version(), before+2))
	must(t, m.member().certificates.authority.Rotate(testContext(t), pki.RotateIntermediate, pki.StepTrusted), want(version(), before+2))
	must(t, m.member().certificates.authority.Abort(testContext(t)), want(version(), before+3)) // it drops the new intermediate
}

func TestRevocation_ClosesClientConnections(t *testing.T) {
	members := startThree(t)
	alice, bob := members[0].issue(), members[1].issue()
	var theirs, others []*watchingClient
	for _, m := range members {
		theirs, others = append(theirs, m.connectWatching(alice)), append(others, m.connectWatching(bob))
	}
	began := time.Now()
	members[2].revoke(serialOf(alice))
	revoked := time.Since(began)
	for i, g := range theirs {
		if _, err := io.Copy(io.Discard, g.web); err == nil || g.watchCtx.Err() != nil {
			t.Errorf("at %s the gateway's watch is open, or ended without an error: %v", members[i].d.process.Config().Name, err)
		}
	}
	t.Logf("revoked after %v, cut off everywhere after %v", revoked, time.Since(began))
	for _, m := range members {
		m.checkRefusedAsRevoked(alice)
	}
	members[0].mustPut("w", "x")
	for i, g := range others {
		if r := nextResponse(t, g.watch); len(r.Events) != 1 {
			t.Errorf("the watch of another client at %s: %+v", members[i].d.process.Config().Name, r)
		}
		if _, err := g.client.Get(testContext(t), "w"); err != nil {
			t.Errorf("another client at %s: %v", members[i].d.process.Config().Name, err)
		}
	}
	for _, m := range members {
		m.awaitRevoked(serialOf(alice))
		m.checkCRL(serialOf(alice))
	}
}

// checkCRL gets the CRL from the CA listener, in both formats and at both paths.
func (m *testMember) checkCRL(serial string) {
	m.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(m.member().certificates.authority.Bundle())
	web := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "localhost"}, DisableKeepAlives: true}}
	for _, path := range []string{"/crl", "/1.0/crl?pem"} {
		response, err := web.Get("https://" + m.d.process.Listeners.Status().Ca + path)
		if err != nil {
			m.t.Fatal(err)
		}
		list, err := io.ReadAll(response.Body)
		_ = response.Body.Close() // all was read
		if err != nil {
			m.t.Fatal(err)
		}
		if block, _ := pem.Decode(list); block != nil {
			list = block.Bytes
		}
		read, err := x509.ParseRevocationList(list)
		if err != nil || len(read.RevokedCertificateEntries) != 1 || read.RevokedCertificateEntries[0].SerialNumber.String() != serial {
			m.t.Errorf("%s at %s: %v, %v", path, m.d.process.Config().Name, read, err)
		}
	}
}

func TestRevocation_SurvivesRestartAndCheckpoint(t *testing.T) {
	o := withShortLog(advertisedOptions(t, "three"))
	first := withShortLog(advertisedOptions(t, "one"))
	members := []*testMember{startMember(t, first), startMember(t, withShortLog(advertisedOptions(t, "two"))), startMember(t, o)}
	invitation := members[0].invite(&admin.InviteRequest{Uses: 2})
	for _, m := range members[1:] {
		m.join(invitation)
		m.awaitVoter()
	}
	one, three := members[0], members[2]
	alice, bob := one.issue(), one.issue()
	one.revoke(serialOf(alice))
	last := three.member().consensus.node.Status().Last
	if err := three.shutdown(); err != nil {
		t.Error(err)
	}
	one.revoke(serialOf(bob)) // three is stopped, and the log of the others is truncated afterwards
	for _, m := range members[:2] {
		m.cutLog(last)
	}
	three = startMember(t, o) // it gets a checkpoint from the others
	if _, err := three.client.Get(testContext(t), "k"); err != nil {
		t.Fatal(err)
	}
	three.awaitRevoked(serialOf(bob))
	three.checkRefusedAsRevoked(alice)
	three.checkRefusedAsRevoked(bob)

	first.Config.ListenPeer = one.d.process.Listeners.Named(listen.Peer)[0].Addr().String()
	if err := one.shutdown(); err != nil {
		t.Error(err)
	}
	one = startMember(t, first)
	if _, err := one.client.Get(testContext(t), "k"); err != nil {
		t.Fatal(err)
	}
	one.checkRefusedAsRevoked(alice)
	one.checkRefusedAsRevoked(bob)
}

// A member that was not removed creates a new certificate, even if the others
// refuse its old one before it has received the revocation.
func TestRevocation_MemberGetsANewCertificate(t *testing.T) {
	members := startThree(t)
	for _, m := range members { // the leader among them
		serial := m.serial()
		members[0].revoke(serial)
		m.awaitStatus(func(*admin.StatusResponse) error {
			if m.serial() == serial {
				return errors.New("it has the revoked certificate still")
			}
			return nil
		})
		if _, err := m.client.Put(testContext(t), "k", "v"); err != nil {
			t.Errorf("%s: %v", m.d.process.Config().Name, err)
		}
	}
}

// The member was stopped during the revocation. Nobody accepts its certificate,
// so it cannot learn the reason.
func TestRevocation_OfAnAbsentMember(t *testing.T) {
	o := advertisedOptions(t, "three")
	members := []*testMember{startMember(t, advertisedOptions(t, "one")), startMember(t, advertisedOptions(t, "two")), startMember(t, o)}
	invitation := members[0].invite(&admin.InviteRequest{Uses: 2})
	for _, m := range members[1:] {
		m.join(invitation)
		m.awaitVoter()
	}
	three := members[2]
	serial := three.serial()
	o.Config.ListenPeer = three.d.process.Listeners.Named(listen.Peer)[0].Addr().String()
	if err := three.shutdown(); err != nil {
		t.Error(err)
	}
	members[0].revoke(serial)
	three = startMember(t, o)
	three.mustPut("k", "v")
	if three.serial() == serial {
		t.Error("it still has the revoked certificate")
	}
}

// The certificates of a removed member are refused by client listeners too, and
// are on the CRL.
func TestRevocation_OfARemovedMember(t *testing.T) {
	members := startThreeWith(t, func(o *Options) { o.faults.ignoreRemoval = true })
	removed, other := members[2], members[0]
	files := removed.member().certificates.authority.PeerDialTLS(0)
	conn, err := tls.Dial("tcp", other.d.process.Listeners.Named(listen.Client)[0].Addr().String(), files)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	serial := removed.serial()
	other.removeID(removed.d.process.Dir.MemberID())
	_ = conn.SetReadDeadline(time.Now().Add(testTimeout))
	if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("its connection is still open: %v", err)
	}
	other.checkRefusedAsRevoked(files)
	other.awaitRevoked(serial)
}

// idleTime is less than the 30 seconds after which the CA closes an idle
// connection.
const idleTime = 20 * time.Second

// caConn is a connection to the CA listener with a client certificate.
type caConn struct {
	*tls.Conn
	read *bufio.Reader
}

func (m *testMember) connectCA(files *tls.Config) caConn {
	m.t.Helper()
	c, err := tls.Dial("tcp", m.d.process.Listeners.Status().Ca, files)
	if err != nil {
		m.t.Fatal(err)
	}
	m.t.Cleanup(func() { _ = c.Close() })
	_ = c.SetDeadline(time.Now().Add(testTimeout))
	return caConn{c, bufio.NewReader(c)}
}

// request returns the status and the body of the response.
func (g caConn) request(method, path, body string) (string, error) {
	if _, err := fmt.Fprintf(g, "%s %s HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n%s", method, path, len(body), body); err != nil {
		return "", err
	}
	response, err := http.ReadResponse(g.read, nil)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	return fmt.Sprint(response.Status, " ", string(text)), err
}

// isClosed reports whether the CA has closed the connection.
func (g caConn) isClosed() error {
	_ = g.SetReadDeadline(time.Now().Add(idleTime))
	if _, err := g.read.ReadByte(); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("it is still open: %v", err)
	}
	return nil
}

func TestRevocation_ClosesCAConnections(t *testing.T) {
	members := startThree(t)
	alice, bob := members[0].issue(), members[1].issue()
	var theirs, others []caConn
	for _, m := range members {
		theirs, others = append(theirs, m.connectCA(alice)), append(others, m.connectCA(bob))
	}
	for _, g := range append(theirs, others...) {
		if response, err := g.request("GET", "/health", ""); err != nil || !strings.HasPrefix(response, "200") {
			t.Fatalf("%s, %v", response, err)
		}
	}
	members[2].revoke(serialOf(alice))
	for i, g := range theirs {
		if err := g.isClosed(); err != nil {
			t.Errorf("at %s: %v", members[i].d.process.Config().Name, err)
		}
		if err := members[i].connectCA(alice).isClosed(); err != nil {
			t.Errorf("a new one at %s: %v", members[i].d.process.Config().Name, err)
		}
	}

	// A client that revokes its own certificate gets the response first.
	response, err := others[0].request("POST", "/revoke", fmt.Sprintf(`{"serial":%q,"passive":true}`, serialOf(bob)))
	if err != nil || !strings.HasPrefix(response, "200") {
		t.Errorf("%s, %v", response, err)
	}
	for i, g := range others {
		if err := g.isClosed(); err != nil {
			t.Errorf("another's at %s: %v", members[i].d.process.Config().Name, err)
		}
	}
}
