// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"testing"
)

// A connection keeps its chain in memory, and no quota counts that.
func TestListenerTLS_RefusesAnOversizedChain(t *testing.T) {
	a := open(t, testConfig(t))
	leaf, err := x509.ParseCertificate(a.own.identity.Load().certificate.Certificate[0])
	if err != nil {
		t.Fatal(err)
	}
	fit := maxChainBytes / len(leaf.Raw)
	for name, config := range map[string]*tls.Config{"client": a.ClientListenerTLS(), "peer": a.PeerListenerTLS(), "CA": a.CAListenerTLS()} {
		verify := func(copies int) error {
			return config.VerifyConnection(tls.ConnectionState{PeerCertificates: slices.Repeat([]*x509.Certificate{leaf}, copies)})
		}
		if err := verify(fit); err != nil {
			t.Errorf("the %s listener refuses a chain within the limit: %v", name, err)
		}
		var refusal *Refusal
		if err := verify(fit + 1); !errors.As(err, &refusal) {
			t.Errorf("the %s listener responds to an oversized chain with %v", name, err)
		}
	}
}
