// SPDX-License-Identifier: Apache-2.0

package client

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"slices"
	"testing"

	"google.golang.org/grpc/credentials"

	"github.com/cleatd/cleat/internal/certificate"
	"github.com/cleatd/cleat/test/support/testca"
)

// asksForMember reports whether the client's hello asks for the member's certificate.
func asksForMember(t *testing.T, creds credentials.TransportCredentials) (asks bool) {
	near, far := net.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _, _ = creds.ClientHandshake(t.Context(), "member", near)
	}()
	_ = tls.Server(far, &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		asks = slices.Contains(hello.SupportedProtos, certificate.MemberProtocol)
		return nil, errors.Join(net.ErrClosed, far.Close())
	}}).Handshake()
	<-done
	return asks
}

func TestCredentials_AskForTheCertificateThatTheyCanVerify(t *testing.T) {
	own, corp, etcd := testca.Root(t, "cleat root 1"), testca.Root(t, "corp"), testca.Root(t, "etcd")
	imported := corp.Intermediate(t, "team").Intermediate(t, "cleat intermediate 1").Client(t, "alice")
	crossSigned := own.Intermediate(t, "corp").Intermediate(t, "cleat intermediate 1").Client(t, "alice")
	for name, c := range map[string]struct {
		root, cert *testca.Cert
		want       bool
	}{
		"the cluster's root":         {own, etcd.Client(t, "alice"), true},
		"an imported root":           {corp, imported, true},
		"during the import":          {corp, crossSigned, true},
		"only an outside root":       {etcd, imported, false},
		"all files of an outside CA": {corp, corp.Intermediate(t, "team").Client(t, "alice"), false},
	} {
		dir := t.TempDir()
		pair := testca.Write(t, dir+"/pair.pem", c.cert.WithKey(t))
		creds, err := Config{CACert: testca.Write(t, dir+"/ca.crt", testca.PEM(c.root)), Cert: pair, Key: pair}.Credentials()
		if err != nil {
			t.Fatal(err)
		}
		if asksForMember(t, creds) != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
		if err := os.RemoveAll(dir); err != nil || asksForMember(t, creds) != c.want {
			t.Errorf("%s, while the files are missing: want %t (%v)", name, c.want, err)
		}
	}
}
