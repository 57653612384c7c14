// SPDX-License-Identifier: Apache-2.0

package outside

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/test/support/testca"
)

func block(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func windows(text []byte) []byte {
	return append([]byte("\ufeff"), bytes.ReplaceAll(text, []byte("\n"), []byte("\r\n"))...)
}

func TestPair_AcceptsTheFormsThatPeopleHave(t *testing.T) {
	upper := testca.Root(t, "root").Intermediate(t, "upper")
	lower := upper.Intermediate(t, "lower")
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	ec, withRSA := lower.Server(t, "ec"), lower.Server(t, "rsa", func(c *testca.Cert) { c.Key = rsaKey })
	sec1, err := x509.MarshalECPrivateKey(ec.Key.(*ecdsa.PrivateKey))
	must(t, err)
	for name, c := range map[string]struct {
		leaf       *testca.Cert
		certs, key []byte
	}{
		"PKCS #8 in one file":   {ec, ec.WithKey(t), ec.WithKey(t)},
		"PKCS #8 with RSA":      {withRSA, withRSA.WithKey(t), withRSA.WithKey(t)},
		"PKCS #1, root first":   {withRSA, testca.PEM(upper, lower, withRSA), block("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey))},
		"SEC 1 with parameters": {ec, testca.PEM(ec, upper, ec, lower), append(block("EC PARAMETERS", []byte{6, 0}), block("EC PRIVATE KEY", sec1)...)},
		"from Windows":          {ec, windows(testca.PEM(ec, lower, upper)), windows(block("EC PRIVATE KEY", sec1))},
	} {
		got, err := parsePair([][]byte{c.certs, c.key})
		if err != nil || !slices.EqualFunc(got.pair.Certificate, c.leaf.Pair().Certificate, bytes.Equal) {
			t.Errorf("%s: %v, or a wrong chain", name, err)
		}
	}
	for want, key := range map[string][]byte{"passphrase": block("ENCRYPTED PRIVATE KEY", sec1), "set key-file": testca.PEM(ec), "it is binary": {0x30, 0x82, 1}} {
		if _, err := parsePair([][]byte{testca.PEM(ec), key}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %s", err, want)
		}
	}
}

func FuzzFiles(f *testing.F) {
	root := testca.Root(f, "ca")
	list, _ := pem.Decode(root.CRL(f, time.Hour, root.Client(f, "alice")))
	f.Add(root.Intermediate(f, "below").Server(f, "server").WithKey(f))
	f.Add(list.Bytes)
	f.Fuzz(func(t *testing.T, text []byte) {
		for _, parse := range []func([][]byte) (*content, error){parseCAs, parseCRLs, parsePair} {
			if got, err := parse([][]byte{text}); err == nil && len(got.certificates)+len(got.crls) == 0 {
				t.Error("no error, and no content")
			}
		}
	})
}
