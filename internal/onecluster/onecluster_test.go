// SPDX-License-Identifier: Apache-2.0

package onecluster

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net/url"
	"sync"
	"testing"
)

// unverified is a bundle that accepts any member.
type unverified struct{ Bundle }

func (unverified) TLS() *tls.Config { return &tls.Config{InsecureSkipVerify: true} }

// Otherwise each connection to a superseded member would cause another survey.
func TestAsk_AMemberThatTakesNoClientsNamesItsCluster(t *testing.T) {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), URIs: []*url.URL{{Scheme: "spiffe", Host: "old", Path: "/member/1"}}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	if err != nil {
		t.Fatal(err)
	}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}, NextProtos: []string{"h2"},
	})
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	defer serving.Wait()
	defer listener.Close()
	serving.Go(func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			_ = conn.(*tls.Conn).Handshake()
			_ = conn.Close()
		}
	})
	if cluster, hasLeader := NewGuard(unverified{}).ask(t.Context(), listener.Addr().String()); cluster != "old" || hasLeader {
		t.Errorf("got cluster %q, with a leader: %v", cluster, hasLeader)
	}
}
