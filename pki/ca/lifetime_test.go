// SPDX-License-Identifier: Apache-2.0

package ca

import (
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"maps"
	"testing"
	"time"

	"golang.org/x/crypto/acme"

	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/test/support/testca"
)

// switchCA makes the new generation of a rotation issue, as the leader would, by swapping
// the generations in the ledger's record.
func switchCA(t *testing.T, s served) {
	t.Helper()
	raw, err := s.ledger.Get(t.Context(), ledger.CABucket, []byte(ledger.CAKey))
	var record map[string]any
	if err := errors.Join(err, json.Unmarshal(raw, &record)); err != nil {
		t.Fatal(err)
	}
	rotation := record["rotation"].(map[string]any)
	next := rotation["other"].(map[string]any)
	rotation["other"], rotation["step"] = maps.Clone(record), pki.StepIssuing
	delete(rotation["other"].(map[string]any), "rotation")
	maps.Copy(record, next)
	_, err = s.ledger.Commit(t.Context(), []pki.Op{{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: ledger.Encode(record)}})
	if err := errors.Join(err, s.authority.Resume(t.Context(), "")); err != nil { // Resume reads the record
		t.Fatal(err)
	}
}

func TestLifetime_StepAndACMEAreShortenedToTheCA(t *testing.T) {
	s := cluster(t, 1, local(t))[0]
	root := testca.Root(t, "corp", testca.Valid(-time.Hour, 400*24*time.Hour))
	own := root.Intermediate(t, "cleat", testca.Valid(-time.Hour, 40*24*time.Hour))
	key, err := x509.MarshalPKCS8PrivateKey(own.Key)
	if err == nil {
		err = s.authority.Import(t.Context(), testca.PEM(own, root), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), "")
	}
	if err != nil {
		t.Fatal(err)
	}
	switchCA(t, s)

	chain, err := obtain(t, registered(t, []served{s}), acme.IPIDs("127.0.0.2"))
	if err != nil {
		t.Fatal(err)
	}
	ordered, err := x509.ParseCertificate(chain[0])
	if err != nil {
		t.Fatal(err)
	}
	for how, leaf := range map[string]*x509.Certificate{"ACME": ordered, "step": s.holder(t, pki.Server, "web.example.internal").Leaf} {
		if !leaf.NotAfter.Equal(own.NotAfter) {
			t.Errorf("%s: valid until %v, want %v", how, leaf.NotAfter, own.NotAfter)
		}
	}
	if !pki.IssuedByACME(ordered) {
		t.Error("the shortened certificate has lost its provisioner")
	}
}
