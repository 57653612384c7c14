// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"math/big"
	"testing"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/test/support/testca"
)

func TestRevocation_OfCertificatesSignedElsewhere(t *testing.T) {
	c := configWithReplica(t)
	a := open(t, c)
	for serial, request := range map[int64]func(*x509.Certificate) RevokeRequest{
		7:      func(leaf *x509.Certificate) RevokeRequest { return RevokeRequest{DER: leaf.Raw} },
		1000:   func(*x509.Certificate) RevokeRequest { return RevokeRequest{Which: "1000", Unrecorded: true} },
		0x1001: func(*x509.Certificate) RevokeRequest { return RevokeRequest{Which: "0x1001", Unrecorded: true} },
		0xa1b:  func(*x509.Certificate) RevokeRequest { return RevokeRequest{Which: "0A:1B", Unrecorded: true} },
	} {
		leaf := signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(serial), Subject: pkix.Name{CommonName: "eve"}})
		if err := a.trust.verify(leaf); err != nil {
			t.Fatal(err)
		}
		for range 2 { // idempotent
			if done, err := a.Revoke(t.Context(), request(leaf)); err != nil || len(done.Certificates) != 1 || done.Certificates[0].Revoked == nil {
				t.Fatalf("%d: %v, %v", serial, done, err)
			}
		}
		readReplica(t, a)
		if err := a.trust.verify(leaf); RefusalReason(err) != ReasonRevoked {
			t.Errorf("%d: %v", serial, err)
		}
		if end := c.Ledger.(*ledgertest.Memory).Ends[stepdb.RevokedBucket+"\x00"+leaf.SerialNumber.String()]; !end.IsZero() {
			t.Errorf("%d: the revocation ends at %v", serial, end)
		}
	}
	if entries := publishedEntries(t, a); len(entries) != 4 {
		t.Errorf("the revocation list has %v", entries)
	}
	if found, err := a.FindIssued(t.Context(), "eve"); err != nil || len(found) != 1 {
		t.Errorf("listed %v, %v; want the one that was revoked by its file", found, err)
	}
	for which, want := range map[string]int{"": 3, "4097": 1, "0x1001": 1, "1001": 0, "7": 0, "eve": 0} {
		if found, err := a.ListUnrecorded(t.Context(), which); err != nil || len(found) != want {
			t.Errorf("unrecorded %q: %v, %v; want %d", which, found, err, want)
		}
	}
	for name, r := range map[string]RevokeRequest{
		"another CA's":                 {DER: newExternalCA(t).cert.Raw},
		"the intermediate":             {DER: a.ca().intermediate.Raw},
		"no certificate":               {DER: []byte("x")},
		"a name of hexadecimal digits": {Which: "ada", Unrecorded: true},
		"a name":                       {Which: "mallory", Unrecorded: true},
	} {
		if _, err := a.Revoke(t.Context(), r); !errors.Is(err, ErrCertificateUnknown) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A CA that was trusted as an outside one may be imported later, with its key.
func TestRevocation_OfAnOutsideCertificateSurvivesTheImportOfItsCA(t *testing.T) {
	a := open(t, configWithReplica(t))
	leaf := signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "eve"}})
	if _, err := a.issued.RevokeOutside(t.Context(), leaf, RevokeRequest{}); err != nil { // as Revoke did before the import
		t.Fatal(err)
	}
	readReplica(t, a)
	if err := a.trust.verify(leaf); RefusalReason(err) != ReasonRevoked {
		t.Errorf("got %v", err)
	}
}

func TestRevocation_OfAClientSparesACAWithItsSerialNumber(t *testing.T) {
	a, root, seven := open(t, configWithReplica(t)), testca.Root(t, "corp"), testca.Serial(big.NewInt(7))
	eve := root.Client(t, "eve", seven)
	if _, err := a.Revoke(t.Context(), RevokeRequest{DER: eve.Raw, Outside: true}); err != nil {
		t.Fatal(err)
	}
	readReplica(t, a)
	if client, ca := a.RevokedOutside(eve.Certificate), a.RevokedOutside(root.Intermediate(t, "below", seven).Certificate); !client || ca {
		t.Errorf("the client is revoked: %v; the CA: %v", client, ca)
	}
}

// A connection that was admitted before the import of its CA remains an outside one.
func TestRevocation_AfterAnImportReachesOutsideConnections(t *testing.T) {
	a := open(t, configWithReplica(t))
	eve := signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: "eve"}})
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "7", Unrecorded: true, Outside: true}); err != nil {
		t.Fatal(err)
	}
	readReplica(t, a)
	for name, c := range map[string]*x509.Certificate{
		"eve":               eve,
		"bob":               signOutside(t, a, &x509.Certificate{SerialNumber: big.NewInt(8), Subject: pkix.Name{CommonName: "bob"}}),
		"another CA's twin": testca.Root(t, "corp").Client(t, "eve", testca.Serial(eve.SerialNumber)).Certificate,
	} {
		if got := a.RevokedOutside(c); got != (c == eve) {
			t.Errorf("%s: revoked is %v", name, got)
		}
	}
}
