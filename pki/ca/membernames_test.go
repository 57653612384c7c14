// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"crypto/rand"
	"crypto/x509"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/client"
	"github.com/cleatd/cleat/pki"
)

// addMember opens a second member with these hosts.
func addMember(t *testing.T, s served, hosts ...string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "pki")
	copyKey(t, s.keyFile, dir)
	if _, err := pki.Open(t.Context(), pki.Config{Dir: dir, ClusterID: 0xc1ea7, MemberID: 9, Name: "blue", Hosts: hosts, Ledger: s.ledger}); err != nil {
		t.Fatal(err)
	}
}

func obtainLeaf(t *testing.T, c *acme.Client) *x509.Certificate {
	t.Helper()
	chain, err := obtain(t, c, acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(chain[0])
	if err != nil {
		t.Fatal(err)
	}
	return leaf
}

func TestACME_RefusesNamesOfMembers(t *testing.T) {
	s := cluster(t, 1, local(t))
	addMember(t, s[0], "db2.example.internal")
	c := registered(t, s)
	for _, ids := range [][]acme.AuthzID{acme.IPIDs("127.0.0.1"), acme.DomainIDs("web.example.internal", "DB2.example.internal")} {
		_, err := c.AuthorizeOrder(t.Context(), ids)
		if p := problemOf(t, err); !strings.HasSuffix(p.ProblemType, "rejectedIdentifier") || !strings.Contains(p.Detail, "of a member") {
			t.Errorf("%v: %v", ids, err)
		}
	}
}

func TestACME_RefusesANameThatAMemberTakesLater(t *testing.T) {
	s := cluster(t, 1, local(t))
	c := registered(t, s)
	held := obtainLeaf(t, c)
	order, _ := begun(t, c)
	if err := prove(t.Context(), t, c, order.AuthzURLs[0]); err != nil {
		t.Fatal(err)
	}
	addMember(t, s[0], "127.0.0.2")
	csr, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 2)}}, newKey(t))
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := c.CreateOrderCert(t.Context(), order.FinalizeURL, csr, true); !strings.Contains(problemOf(t, err).Detail, "of a member") {
		t.Errorf("finalize: %v", err)
	}
	if err := s[0].checkRenewal(t.Context(), held); !errors.Is(err, pki.ErrName) {
		t.Errorf("renew: %v", err)
	}
}

func TestClientBundle_AcceptsProxiesButNoServerWithAMembersName(t *testing.T) {
	byACME := obtainLeaf(t, registered(t, cluster(t, 1, local(t))))
	c := startLogin(t)
	byAdministrator := c.issued(t, pki.Server, x509.CertificateRequest{IPAddresses: byACME.IPAddresses}).Leaf
	logIn := func(endpoints ...string) *client.Bundle {
		b, err := client.Login(t.Context(), c.address, c.token(t, pki.TokenRequest{Client: "alice"}).Text(), t.TempDir(), endpoints...)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	proxied := logIn("https://127.0.0.2:2379")
	c.others = []string{"https://127.0.0.2:2379"}
	plain, fixed := logIn(), logIn("https://127.0.0.2:2379")
	for name, test := range map[string]struct {
		err      error
		accepted bool
	}{
		"a proxy with its own name from ACME":     {proxied.CheckServer(byACME, false), true},
		"a proxy with an administrator's consent": {fixed.CheckServer(byAdministrator, false), true},
		"the same, chosen later":                  {plain.CheckServer(byAdministrator, true), true},
		"another service at a member's endpoint":  {plain.CheckServer(byAdministrator, false), false},
		"a member's name from ACME":               {plain.CheckServer(byACME, true), false},
		"the same, with fixed endpoints":          {fixed.CheckServer(byACME, false), false},
	} {
		if test.accepted && test.err != nil || !test.accepted && !errors.Is(test.err, client.ErrCluster) {
			t.Errorf("%s: %v", name, test.err)
		}
	}
}
