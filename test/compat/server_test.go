// SPDX-License-Identifier: Apache-2.0

//go:build integration

package compat

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testcluster"
	"github.com/cleatd/cleat/test/support/testprocess"
)

// timeout limits each request. Only a loaded machine needs that long.
const timeout = 30 * time.Second

// endpoint is where clients reach a running server.
type endpoint struct {
	address      string        // HOST:PORT; empty for a Unix socket
	socket       string        // empty for TCP
	memberSocket string        // serves HTTP, and all of the cluster, if socket is that of a proxy
	adminSocket  string        // of cleatd, beside its TLS address
	tls          *tls.Config   // nil for plaintext
	certificates string        // with TLS, the directory of alice.crt, alice.key and ca.crt
	cachedReads  *atomic.Int64 // reads that a proxy has answered itself; nil without one
}

// target is the endpoint's name for gRPC and etcd's client.
func (e endpoint) target() string {
	if e.socket != "" {
		return "unix://" + e.socket
	}
	return e.address
}

// variant is a program with the listener that the test uses. It starts on an empty
// data directory.
type variant struct {
	name  string
	start func(t testing.TB, flags ...string) endpoint
}

var (
	etcdPlaintext = variant{"etcd", startEtcd}
	etcdTLS       = variant{"etcd", startEtcdTLS} // takes the user's name from the client certificate, as cleat does
	cleatSocket   = variant{"socket", startCleatSocket}
	cleatTLS      = variant{"mtls", startCleatTLS}
	cleatVariants = []variant{cleatSocket, cleatTLS}
)

func startEtcd(t testing.TB, flags ...string) endpoint {
	t.Helper()
	return startEtcdAt(t, endpoint{address: testprocess.FreeAddress(t)}, flags...)
}

func startEtcdTLS(t testing.TB, flags ...string) endpoint {
	t.Helper()
	tlsFlags, clients := etcdCertificates(t)
	clients.address = testprocess.FreeAddress(t)
	return startEtcdAt(t, clients, append(tlsFlags, flags...)...)
}

func startEtcdAt(t testing.TB, clients endpoint, flags ...string) endpoint {
	t.Helper()
	peer := "http://" + testprocess.FreeAddress(t)
	startEtcdProcess(t, append([]string{
		"--data-dir=" + t.TempDir(), "--log-level=panic", "--unsafe-no-fsync", // a power failure is not tested
		"--listen-client-urls=" + clients.url(), "--advertise-client-urls=" + clients.url(),
		"--listen-peer-urls=" + peer, "--initial-advertise-peer-urls=" + peer, "--initial-cluster=default=" + peer,
	}, flags...)...)
	return clients
}

// url is the endpoint's root for HTTP.
func (e endpoint) url() string {
	switch {
	case e.socket != "":
		return "http://localhost"
	case e.tls != nil:
		return "https://" + e.address
	}
	return "http://" + e.address
}

// closedAddresses are those that closedURL has returned, by number.
var closedAddresses = struct {
	sync.Mutex
	of map[int]string
}{of: map[int]string{}}

// closedURL returns a URL at which nobody listens, the same for the same number, so that
// etcd and cleat get the same requests. host is 127.0.0.1 or localhost.
func closedURL(t testing.TB, host string, number int) string {
	t.Helper()
	closedAddresses.Lock()
	defer closedAddresses.Unlock()
	address, known := closedAddresses.of[number]
	if !known {
		address = testprocess.ClosedAddress(processLifetime{t})
		closedAddresses.of[number] = address
	}
	return "https://" + strings.Replace(address, "127.0.0.1", host, 1)
}

// processLifetime keeps what a test has opened until the process ends.
type processLifetime struct{ testing.TB }

func (processLifetime) Cleanup(func()) {}

func startEtcdProcess(t testing.TB, flags ...string) *testprocess.Process {
	t.Helper()
	return testprocess.Start(t, exec.Command(testprocess.Program(t, ".build/peers/etcd"), flags...))
}

func startCleatSocket(t testing.TB, flags ...string) endpoint {
	t.Helper()
	return endpoint{socket: testcluster.Start(t, flags...).Socket()}
}

// administerAsEtcd lets alice administer while authentication is off.
const administerAsEtcd = "--administrators=any"

func startCleatTLS(t testing.TB, flags ...string) endpoint {
	t.Helper()
	return tlsEndpoint(t, testcluster.Start(t, append([]string{administerAsEtcd}, flags...)...))
}

// tlsEndpoint issues the client certificate of alice, and returns the member's client port
// with it.
func tlsEndpoint(t testing.TB, m *testcluster.Member) endpoint {
	t.Helper()
	alice := m.IssueCertificate(t, "alice")
	return endpoint{
		address:      m.Address(t, "client"),
		adminSocket:  m.Socket(),
		tls:          alice.TLS(t),
		certificates: alice.Dir,
	}
}

// etcdCertificates makes a CA. It returns the flags with which etcd requires client
// certificates, and an endpoint without address that has alice's.
func etcdCertificates(t testing.TB) (flags []string, clients endpoint) {
	t.Helper()
	dir := t.TempDir()
	authority := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "authority"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	key := newKey(t)
	authority.PublicKey = &key.PublicKey
	root := sign(t, authority, authority, key)
	_, _ = writeCertificate(t, dir, "ca", root, key)
	certify := func(name string) (crt, private string) {
		own := newKey(t)
		return writeCertificate(t, dir, name, sign(t, &x509.Certificate{
			SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: name}, NotBefore: authority.NotBefore, NotAfter: authority.NotAfter,
			IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
			DNSNames: []string{"localhost"}, PublicKey: &own.PublicKey,
		}, root, key), own)
	}
	crt, private := certify("server")
	pair, err := tls.LoadX509KeyPair(certify("alice"))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(root)
	flags = []string{"--client-cert-auth", "--trusted-ca-file=" + filepath.Join(dir, "ca.crt"), "--cert-file=" + crt, "--key-file=" + private}
	return flags, endpoint{tls: &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots, MinVersion: tls.VersionTLS13}, certificates: dir}
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func sign(t testing.TB, template, parent *x509.Certificate, key *ecdsa.PrivateKey) *x509.Certificate {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, template.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	c, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func writeCertificate(t testing.TB, dir, name string, c *x509.Certificate, key *ecdsa.PrivateKey) (crt, private string) {
	t.Helper()
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	crt, private = filepath.Join(dir, name+".crt"), filepath.Join(dir, name+".key")
	for path, block := range map[string]*pem.Block{crt: {Type: "CERTIFICATE", Bytes: c.Raw}, private: {Type: "PRIVATE KEY", Bytes: der}} {
		if err := os.WriteFile(path, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return crt, private
}
