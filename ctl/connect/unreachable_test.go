// SPDX-License-Identifier: Apache-2.0

package connect

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io/fs"
	"math/big"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/ctl/cmdline"
	"github.com/cleatd/cleat/test/support/ctltest"
)

type tlsBundle struct{ ca, cert, key string }

// bundleOf makes a CA and a certificate for clients and servers.
func bundleOf(t *testing.T, hosts ...net.IP) tlsBundle {
	t.Helper()
	dir := t.TempDir()
	files := tlsBundle{filepath.Join(dir, "ca.crt"), filepath.Join(dir, "c.crt"), filepath.Join(dir, "c.key")}
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "root of " + t.Name()}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	rootKey, rootPEM := certify(t, root, root, nil)
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: "c"}, NotAfter: time.Now().Add(time.Hour), IPAddresses: hosts,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
	}
	key, cert := certify(t, leaf, root, rootKey)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	ctltest.WriteFile(t, files.ca, string(rootPEM), 0o600)
	ctltest.WriteFile(t, files.cert, string(cert), 0o600)
	ctltest.WriteFile(t, files.key, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), 0o600)
	return files
}

// certify signs template with by, or with its own key when by is nil.
func certify(t *testing.T, template, parent *x509.Certificate, by *ecdsa.PrivateKey) (*ecdsa.PrivateKey, []byte) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	if by == nil {
		by = key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), by)
	if err != nil {
		t.Fatal(err)
	}
	return key, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})
}

// serverConfig requires a client certificate of the server's own CA.
func serverConfig(t *testing.T, files tlsBundle) *tls.Config {
	t.Helper()
	pair, err := tls.LoadX509KeyPair(files.cert, files.key)
	if err != nil {
		t.Fatal(err)
	}
	rootPEM, err := os.ReadFile(files.ca)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(rootPEM)
	return &tls.Config{
		Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: roots,
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"},
	}
}

// demanding serves gRPC with serverConfig.
func demanding(t *testing.T, files tlsBundle) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewTLS(serverConfig(t, files))))
	done := make(chan error, 1)
	go func() { done <- server.Serve(listener) }()
	t.Cleanup(func() { server.Stop(); <-done })
	return listener.Addr().String()
}

func TestTLS_HandshakeErrorsSayWhatToDo(t *testing.T) {
	local := net.IPv4(127, 0, 0, 1)
	good, other, noAddress := bundleOf(t, local), bundleOf(t, local), bundleOf(t)
	address, noAddressServer := demanding(t, good), demanding(t, noAddress)
	for _, c := range []struct {
		name, want string
		line       []string
	}{
		{"a valid certificate", "the member does not support this request", // the server has no services
			[]string{"--endpoints=" + address, "--cacert=" + good.ca, "--cert=" + good.cert, "--key=" + good.key}},
		{"no certificate", "use --cert and --key",
			[]string{"--endpoints=" + address, "--cacert=" + good.ca}},
		{"a certificate of another CA", "the member rejects the certificate",
			[]string{"--endpoints=" + address, "--cacert=" + good.ca, "--cert=" + other.cert, "--key=" + other.key}},
		{"the roots of another CA", "--cacert does not contain this cluster's CA",
			[]string{"--endpoints=https://" + address, "--cacert=" + other.ca, "--cert=" + good.cert, "--key=" + good.key}},
		{"an address that is not in the certificate", "use a name or address from the member's certificate",
			[]string{"--endpoints=" + noAddressServer, "--cacert=" + noAddress.ca, "--cert=" + noAddress.cert, "--key=" + noAddress.key}},
		{"plain text", "no response without TLS",
			[]string{"--endpoints=http://" + address}},
		{"TLS without any file", "connect to https://" + address + ": a cleat member requires --cacert, --cert and --key",
			[]string{"--endpoints=https://" + address}},
		{"a missing file", "no such file",
			[]string{"--endpoints=" + address, "--cacert=" + filepath.Join(t.TempDir(), "none")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, _, stderr := ctltest.Run(t, append(c.line, "get", "k", "--dial-timeout=300ms")...)
			if code != cmdline.ExitFailed || !strings.Contains(stderr, c.want) {
				t.Fatalf("exit code %d: %s", code, stderr)
			}
		})
	}
}

func TestTLS_AMemberThatTakesNoClientsSaysWhy(t *testing.T) {
	const why = "cleat: this member is far behind its leader"
	files := bundleOf(t, net.IPv4(127, 0, 0, 1))
	member := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"code":14, "message":"`+why+`"}`, http.StatusServiceUnavailable)
	}))
	member.TLS = serverConfig(t, files)
	member.TLS.NextProtos = []string{"h2", "http/1.1"}
	member.Config.TLSNextProto = map[string]func(*http.Server, *tls.Conn, http.Handler){"h2": func(*http.Server, *tls.Conn, http.Handler) {}}
	member.StartTLS()
	defer member.Close()
	code, _, stderr := ctltest.Run(t, "--endpoints="+member.URL, "--cacert="+files.ca, "--cert="+files.cert, "--key="+files.key,
		"get", "k", "--dial-timeout=2s")
	if code != cmdline.ExitFailed || !strings.Contains(stderr, why) {
		t.Fatalf("exit code %d: %s", code, stderr)
	}
}

// After a removal, the member's own words tell how it can join again.
func TestSocket_FailedStartIsExplained(t *testing.T) {
	programs, packaged := t.TempDir(), cmdline.SocketPaths()[0]
	t.Setenv("PATH", programs)
	const removed = "member 7 was removed from cluster 1; to join again, run cleatctl invite on a member, and cleatd join with the printed arguments here"
	for name, c := range map[string]struct{ path, says, want string }{
		"a failed start":    {packaged, "ActiveState=failed\nStatusText=" + removed, "the member cannot start: " + removed + "; then run: systemctl reset-failed"},
		"a running member":  {packaged, "ActiveState=active\nStatusText=leader", "does not exist"},
		"no reason":         {packaged, "ActiveState=failed\nStatusText=", "then run: systemctl reset-failed"},
		"too many starts":   {packaged, "ActiveState=failed\nResult=start-limit-hit\nExecMainStatus=0\nStatusText=stopping", "was started too often"},
		"too many failures": {packaged, "ActiveState=failed\nResult=start-limit-hit\nExecMainStatus=2\nStatusText=" + removed, removed},
		"another member":    {"/nowhere/cleat.sock", "ActiveState=failed\nStatusText=" + removed, "does not exist"},
		"without a systemd": {packaged, "", "does not exist"},
	} {
		script := "#!/bin/sh\necho '" + c.says + "'\n"
		if c.says == "" {
			script = "#!/bin/sh\nexit 1\n"
		}
		if err := os.WriteFile(filepath.Join(programs, "systemctl"), []byte(script), 0o700); err != nil {
			t.Fatal(err)
		}
		if got := ExplainSocket(c.path, fs.ErrNotExist); !strings.Contains(got.Error(), c.want) || !strings.Contains(got.Error(), "journalctl -u cleatd") {
			t.Errorf("%s: %v", name, got)
		}
	}
}
