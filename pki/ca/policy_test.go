// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"crypto/tls"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/smallstep/certificates/api"
	"golang.org/x/crypto/acme"
)

func TestACMEPolicy_ParsesNames(t *testing.T) {
	n, err := ParseNames([]string{"Web.Example.Org", "*.example.internal.", "10.0.0.0/8", "::1"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"web.example.org": true, "WEB.example.org.": true, "db.web.example.org": false, "a.example.internal": true,
		"a.b.example.internal": true, "example.internal": false, ".example.internal": false, "10.1.2.3": true,
		"::ffff:10.1.2.3": true, "11.0.0.1": false, "::1": true, "": false,
	} {
		if n.allowed(name) != want {
			t.Errorf("%q: %v", name, !want)
		}
	}
	for _, bad := range []string{"*", "*.", "a b", "*.*.org", "http://x", "10.0.0.0/99"} {
		if _, err := ParseNames([]string{bad}); !errors.Is(err, ErrNames) {
			t.Errorf("%q: %v", bad, err)
		}
	}
}

func TestACMEPolicy_RefusesOtherNamesBeforeAnOrderIsWritten(t *testing.T) {
	s := cluster(t, 1, local(t))
	c := registered(t, s)
	for name, ids := range map[string][]acme.AuthzID{
		"another domain":                          acme.DomainIDs("web.example.org"),
		"the domain itself":                       acme.DomainIDs("example.internal"),
		"a domain with the same ending":           acme.DomainIDs("web.badexample.internal"),
		"an allowed and a refused name":           acme.DomainIDs("web.example.internal", "web.example.org"),
		"a wildcard":                              acme.DomainIDs("*.web.example.internal"),
		"an address outside the allowed networks": acme.IPIDs("10.0.0.1"),
		"too many names":                          acme.DomainIDs(slices.Repeat([]string{"a.example.internal"}, 101)...),
	} {
		_, err := c.AuthorizeOrder(t.Context(), ids)
		if problem := problemOf(t, err); problem.ProblemType != "urn:ietf:params:acme:error:rejectedIdentifier" || !strings.Contains(problem.Detail, "acme-names") && !strings.Contains(problem.Detail, "wildcards") && !strings.Contains(problem.Detail, "at most") {
			t.Errorf("%s: %+v", name, problem)
		}
	}
	if n := s[0].ledger.count(t, ordersBucket) + s[0].ledger.count(t, accountOrdersBucket); n != 0 {
		t.Errorf("%d records of orders", n)
	}
}

func TestACMEPolicy_AppliesToRenewals(t *testing.T) {
	s, key := cluster(t, 1, local(t)), newKey(t)
	chain, err := obtainFor(t, registered(t, s), acme.IPIDs("127.0.0.2"), key)
	if err != nil {
		t.Fatal(err)
	}
	held := s[0].must(t, &tls.Certificate{Certificate: chain, PrivateKey: key}, "/renew", struct{}{}, key)
	s[0].SetPolicy(Policy{})
	code, text := s[0].ask(t, held, "/renew", struct{}{})
	wantRefusal(t, "renewed", code, text, http.StatusForbidden, "acme-names does not allow")
	code, text = s[0].ask(t, held, "/rekey", api.RekeyRequest{CsrPEM: request(t, newKey(t), "")})
	wantRefusal(t, "rekeyed", code, text, http.StatusForbidden, "acme-names does not allow")
}
