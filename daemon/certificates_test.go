// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/daemon/cluster"
	"github.com/cleatd/cleat/daemon/listen"
	"github.com/cleatd/cleat/daemon/settings"
)

// health sends a health check to the CA listener.
func (m *testMember) health(address string) error {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(m.member().certificates.authority.Bundle())
	c := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, ServerName: "localhost"}, DisableKeepAlives: true}}
	response, err := c.Get("https://" + address + "/health")
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	body, err := io.ReadAll(response.Body)
	if err == nil && (response.StatusCode != http.StatusOK || !strings.Contains(string(body), `"ok"`)) {
		err = fmt.Errorf("%s %s", response.Status, body)
	}
	return err
}

func TestCAListener_OpenedMovedAndClosedByReload(t *testing.T) {
	r := beginReloading(t, testOptions(t, shortDir(t)))
	if r.d.process.Listeners.Named(listen.CA) != nil || r.d.process.Listeners.Status().Ca != "" {
		t.Fatal("a member without an advertised address has a CA listener")
	}
	for _, listen := range []string{"127.0.0.1:0", "localhost:0"} {
		if o := r.reloadWith(func(c *settings.Config) { c.ListenCA = listen }); o.Err != nil || len(o.Changed) != 1 || o.Pending != nil {
			t.Fatalf("%+v", o)
		}
		if err := r.health(r.d.process.Listeners.Status().Ca); err != nil {
			t.Errorf("at %s: %v", listen, err)
		}
	}
	last := r.d.process.Listeners.Status().Ca
	if o := r.reloadWith(func(c *settings.Config) { c.ListenCA = "" }); o.Err != nil || r.d.process.Listeners.Status().Ca != "" {
		t.Errorf("%+v, the listener is at %q", o, r.d.process.Listeners.Status().Ca)
	}
	if err := r.until(func() error {
		if r.health(last) == nil {
			return fmt.Errorf("%s still answers", last)
		}
		return nil
	}); err != nil {
		t.Error(err)
	}
}

func TestCAListener_ServesWithoutAdvertise(t *testing.T) {
	o := testOptions(t, shortDir(t))
	o.Config.ListenCA = "127.0.0.1:0"
	r := beginReloading(t, o)
	if err := r.health(r.d.process.Listeners.Named(listen.CA)[0].Addr().String()); err != nil {
		t.Error(err)
	}
	if !strings.Contains(r.said.String(), " ca=127.0.0.1:") {
		t.Errorf("the log does not have its address: %s", r.said.String())
	}
}

func (m *testMember) keyFile() string {
	return filepath.Join(m.d.process.Config().DataDir, "pki", "cluster.key")
}

// hasKey waits until the member has this cluster key and no other.
func (m *testMember) hasKey(id string) {
	m.t.Helper()
	m.awaitStatus(func(s *admin.StatusResponse) error {
		k := s.ClusterKey
		if k.GetId() != id || k.Locked != "" || k.Next != "" || k.Previous != "" {
			return fmt.Errorf("%s: %v, want key %s alone", s.Name, k, id)
		}
		return m.oneKey()
	})
}

func (m *testMember) oneKey() error {
	text, err := os.ReadFile(m.keyFile())
	if n := bytes.Count(text, []byte("-----BEGIN")); err == nil && n != 1 {
		return fmt.Errorf("%d keys are on the disk", n)
	}
	return err
}

func TestClusterKey_RotatedOnEveryMember(t *testing.T) {
	members := startThree(t)
	before, err := members[0].adminClient().Status(testContext(t), &admin.StatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	stopped := members[2].d
	o := Options{Config: *stopped.process.Config(), Level: stopped.level, Logger: stopped.process.Log}
	if err := members[2].shutdown(); err != nil {
		t.Fatal(err)
	}
	r, err := members[1].adminClient().RotateClusterKey(testContext(t), &admin.RotateClusterKeyRequest{PatienceSeconds: 3})
	if err != nil || r.Old != before.ClusterKey.Id || r.New == r.Old || !slices.Equal(r.Missing, []uint64{stopped.process.Dir.MemberID()}) {
		t.Fatal(r, err)
	}
	if _, err := members[0].adminClient().RotateClusterKey(testContext(t), &admin.RotateClusterKeyRequest{PatienceSeconds: 1}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("another one at the same time: %v", err)
	}
	members[2] = startMember(t, o)
	for _, m := range members {
		m.hasKey(r.New)
		m.issue()
	}
	late := startMember(t, advertisedOptions(t, "late"))
	late.join(members[1].invite(&admin.InviteRequest{}))
	late.hasKey(r.New)
	late.issue()
}

// Strangers and removed members get no cluster key.
func TestClusterKey_RefusedToNonMembers(t *testing.T) {
	members := startThree(t)
	s, err := members[0].adminClient().Status(testContext(t), &admin.StatusRequest{})
	if err != nil {
		t.Fatal(err)
	}
	removed := members[2]
	removed.d.faults.ignoreRemoval = true
	ask := func() error {
		at, listed := cluster.FindMember(removed.member().consensus.node.Members(), members[0].d.process.Dir.MemberID())
		if !listed {
			t.Fatal("the member does not know the others")
		}
		return removed.member().consensus.peers.Invoke(testContext(t), at.ID, at.Address, admin.Peer_ClusterKey_FullMethodName,
			&admin.ClusterKeyRequest{Want: s.ClusterKey.Id, Have: []string{"ffffffffffffffff"}}, new(admin.ClusterKeyResponse))
	}
	if err := ask(); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a member that has no key to seal it with: %v", err)
	}
	members[0].removeID(removed.d.process.Dir.MemberID())
	if err := ask(); err == nil || status.Code(err) == codes.FailedPrecondition {
		t.Errorf("a member that was removed: %v", err)
	}
}

func TestClusterKey_MissingOneLocksTheCA(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	alice := m.issue()
	key, err := os.ReadFile(m.keyFile())
	if err != nil {
		t.Fatal(err)
	}
	file := m.keyFile()
	if err := errors.Join(m.shutdown(), os.Remove(file)); err != nil {
		t.Fatal(err)
	}
	m = startMember(t, o)
	m.mustPut("k", "v")
	c, err := clientv3.New(clientv3.Config{Endpoints: m.d.process.Listeners.ClientURLs(), TLS: alice, DialTimeout: testTimeout, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Get(testContext(t), "k"); err != nil {
		t.Error(err)
	}
	calls := m.adminClient()
	_, err = calls.IssueCertificate(testContext(t), signingRequest(t, "bob"))
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "cluster.key does not exist") {
		t.Errorf("%v, want the reason", err)
	}
	if s, err := calls.Status(testContext(t), &admin.StatusRequest{}); err != nil || s.ClusterKey.Locked == "" {
		t.Errorf("%v, %v", s, err)
	}
	if _, err := calls.UnlockCA(testContext(t), &admin.UnlockCARequest{}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("unlocked without a key: %v", err)
	}
	if _, err := calls.UnlockCA(testContext(t), &admin.UnlockCARequest{Keys: key}); err != nil {
		t.Fatal(err)
	}
	m.issue()
	if _, err := calls.LockCA(testContext(t), &admin.LockCARequest{RemoveFile: true}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("the last key was removed: %v", err)
	}
	if _, err := calls.LockCA(testContext(t), &admin.LockCARequest{}); err != nil {
		t.Fatal(err)
	}
	if _, err := calls.IssueCertificate(testContext(t), signingRequest(t, "bob")); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("issued while locked: %v", err)
	}
}

// Such a member cannot issue a certificate to itself, and nothing proves its
// identity.
func TestClusterKey_MissingWithTheCertificate(t *testing.T) {
	members := startThree(t)
	lost, o, id := members[2], members[2].currentOptions(), members[2].d.process.Dir.MemberID()
	files := filepath.Dir(lost.keyFile())
	if err := errors.Join(lost.shutdown(), os.Remove(filepath.Join(files, "cluster.key")), os.Remove(filepath.Join(files, "member.pem"))); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), o); err == nil || !strings.Contains(err.Error(), "remove the member and let it join again") {
		t.Fatalf("it starts, or does not say what to do: %v", err)
	}
	members[0].removeID(id)
	if err := os.RemoveAll(o.Config.DataDir); err != nil {
		t.Fatal(err)
	}
	lost = startMember(t, o)
	lost.join(members[0].invite(&admin.InviteRequest{}))
	lost.awaitVoter()
	lost.issue()
}

func TestClusterKey_FromACredential(t *testing.T) {
	o := testOptions(t, shortDir(t))
	m := startMember(t, o)
	credential := filepath.Join(shortDir(t), "cluster.key")
	if err := errors.Join(m.shutdown(), os.Rename(m.keyFile(), credential)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("CREDENTIALS_DIRECTORY", filepath.Dir(credential))
	m = startMember(t, o)
	m.issue()
	if s, err := m.adminClient().Status(testContext(t), &admin.StatusRequest{}); err != nil || !s.ClusterKey.Credential || s.ClusterKey.Locked != "" {
		t.Errorf("%v, %v", s.GetClusterKey(), err)
	}
	if _, err := os.Stat(m.keyFile()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("it was copied to the disk: %v", err)
	}
}

// checkClientAccess checks whether a client can connect over TLS.
func checkClientAccess(t *testing.T, m *testMember, alice *tls.Config, want bool) {
	t.Helper()
	config := alice.Clone()
	config.InsecureSkipVerify, config.NextProtos = !want, []string{"http/1.1"}
	conn, err := tls.Dial("tcp", m.d.process.Listeners.Named(listen.Client)[0].Addr().String(), config)
	if err == nil {
		_ = conn.SetDeadline(time.Now().Add(testTimeout)) // in TLS 1.3 a refusal arrives with the first read
		_, err = conn.Write([]byte("GET /health HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"))
		if err == nil {
			_, err = conn.Read(make([]byte, 1))
		}
		_ = conn.Close()
	}
	if (err == nil) != want {
		t.Errorf("alice can connect: %v, want %v (%v)", err == nil, want, err)
	}
}

// signingRequest returns a certificate request for a new key.
func signingRequest(t *testing.T, name string) *admin.IssueCertificateRequest {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key)
	if err != nil {
		t.Fatal(err)
	}
	return &admin.IssueCertificateRequest{Csr: csr, Profile: "client"}
}

func TestOpen_AdvisesToJoinWithoutTheCA(t *testing.T) {
	members := startThree(t)
	o := members[2].restartOptions()
	must(t, members[2].shutdown())
	path := filepath.Join(o.Config.DataDir, "pki", "ca.json")
	must(t, os.Remove(path))
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrConfig) || !strings.Contains(err.Error(), "cleatd join") {
		t.Fatalf("the member starts with %v", err)
	}
	record, err := os.ReadFile(filepath.Join(members[0].member().PKIDir(), "ca.json"))
	must(t, err)
	must(t, os.WriteFile(path, record, 0o600))
	startMember(t, o).awaitVoter()
}

// currentOptions returns the member's settings with its current addresses.
func (m *testMember) currentOptions() Options {
	o := Options{Config: *m.d.process.Config(), Level: m.d.level, Logger: m.d.process.Log, stopTimeout: testTimeout}
	addresses := m.d.process.Listeners.Status()
	o.Config.ListenPeer, o.Config.ListenClient = addresses.Peer, addresses.Client
	return o
}

// restartOptions are those of a member that starts again at the same addresses.
func (m *testMember) restartOptions() Options {
	o := Options{Config: *m.d.process.Config(), Logger: m.d.process.Log, Level: m.d.level, stopTimeout: testTimeout}
	o.Config.ListenPeer = m.d.process.Listeners.Named(listen.Peer)[0].Addr().String()
	return o
}
