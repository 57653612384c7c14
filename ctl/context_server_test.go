// SPDX-License-Identifier: Apache-2.0

package ctl

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
)

// serveAs serves gRPC without services, with a certificate that the context's CA signs.
func serveAs(t *testing.T, l net.Listener, contextDir string, uris ...*url.URL) {
	t.Helper()
	ca, err := tls.LoadX509KeyPair(contextDir+"/client.pem", contextDir+"/client.pem")
	if err != nil {
		t.Fatal(err)
	}
	key := ca.PrivateKey.(*ecdsa.PrivateKey)
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(5), NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, URIs: uris,
	}, ca.Leaf, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer(grpc.Creds(credentials.NewServerTLSFromCert(&tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key})))
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(l) }) // ends with Stop
	t.Cleanup(func() { server.Stop(); serving.Wait() })
}

func TestContext_VerifiesThatTheServerIsAMember(t *testing.T) {
	const reached, refused = "unknown service", "was issued to another service"
	member := []*url.URL{{Scheme: "spiffe", Host: "0000000000000007", Path: "/member/0000000000000001"}}
	for name, test := range map[string]struct {
		uris   []*url.URL
		chosen bool
		want   string
	}{
		"a member":        {member, false, reached},
		"another service": {nil, false, refused},
		"a chosen proxy":  {nil, true, reached},
	} {
		ownContexts(t)
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		endpoint := "https://" + l.Addr().String()
		serveAs(t, l, makeContext(t, "prod", "alice", time.Hour, endpoint), test.uris...)
		line := []string{"put", "k", "v", "--context=prod"}
		if test.chosen {
			line = append(line, "--endpoints="+endpoint)
		}
		if _, _, stderr := cleatctl(t, line...); !strings.Contains(stderr, test.want) {
			t.Errorf("%s: %q, want %q", name, stderr, test.want)
		}
	}
}
