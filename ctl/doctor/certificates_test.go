// SPDX-License-Identifier: Apache-2.0

//go:build linux

package doctor

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestCertificates_AreVerifiedWithTheCA(t *testing.T) {
	p := &examination{dataDir: t.TempDir()}
	p.certificates()
	p.expect(t, "before the first start", "ok certificates: there are none yet")
	end := time.Now().Add(time.Hour)
	writeIdentity(t, p.dataDir, end)
	p.certificates()
	p.expect(t, "good ones", "ok certificates: the member's key and certificate are valid until "+end.UTC().Format(time.RFC3339))
	key := filepath.Join(p.dataDir, "pki/cluster.key")
	if err := os.Chmod(key, 0o644); err != nil {
		t.Fatal(err)
	}
	p.certificates()
	p.expect(t, "a key for all", "fault certificates: other users can read "+key+" (mode 0644): chmod 0600 "+key)
	writeIdentity(t, p.dataDir, time.Now().Add(-time.Minute))
	p.certificates()
	p.expect(t, "one that ended", "certificate has expired")
	strange, err := os.ReadFile(filepath.Join(p.dataDir, "pki/ca.json"))
	if err != nil {
		t.Fatal(err)
	}
	writeIdentity(t, p.dataDir, end)
	writeFile(t, filepath.Join(p.dataDir, "pki/ca.json"), string(strange), 0o600)
	p.certificates()
	p.expect(t, "another CA's", "signed by unknown authority")
	writeFile(t, filepath.Join(p.dataDir, "pki/member.pem"), "nothing", 0o600)
	p.certificates()
	p.expect(t, "rubbish", "member.pem: it has no line -----BEGIN")
	if err := os.Remove(key); err != nil {
		t.Fatal(err)
	}
	writeIdentity(t, p.dataDir, end)
	if err := os.Remove(key); err != nil {
		t.Fatal(err)
	}
	p.certificates()
	p.expect(t, "no cluster key", "cluster.key: no such file")
	for _, credential := range []string{sealedKeyFile, plainKeyFile} {
		p.root = t.TempDir()
		writeFile(t, filepath.Join(p.root, credential), "key", 0o600)
		p.certificates()
		p.expect(t, credential, "ok certificates")
	}
}

func TestCertificates_OfBothCAsDuringARotation(t *testing.T) {
	dir := t.TempDir()
	writeIdentity(t, dir, time.Now().Add(time.Minute))
	read := func() (ca struct{ Root, Intermediate []byte }) {
		raw, err := os.ReadFile(filepath.Join(dir, "pki/ca.json"))
		if err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal(raw, &ca); err != nil {
			t.Fatal(err)
		}
		return ca
	}
	old := read()
	writeIdentity(t, dir, time.Now().Add(time.Minute))
	now := read()
	// During a rotation the member's certificate may come from the generation
	// that does not issue.
	raw, err := json.Marshal(map[string]any{
		"root": old.Root, "intermediate": old.Intermediate,
		"rotation": map[string]any{"other": map[string]any{"root": now.Root, "intermediate": now.Intermediate}},
	})
	if err != nil {
		t.Fatal(err)
	}
	writeFile(t, filepath.Join(dir, "pki/ca.json"), string(raw), 0o600)
	if _, err := verifyMember(filepath.Join(dir, "pki"), time.Now()); err != nil {
		t.Error(err)
	}
}

// writeIdentity writes the files of an identity to dir/pki. Its certificate
// expires at end.
func writeIdentity(t *testing.T, dir string, end time.Time) {
	t.Helper()
	var made []*x509.Certificate
	var keys []*ecdsa.PrivateKey
	for i := range 3 { // root, intermediate, member
		key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		template := &x509.Certificate{SerialNumber: big.NewInt(int64(i + 1)), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour), IsCA: i < 2, BasicConstraintsValid: true}
		parent, by := template, key
		if i > 0 {
			parent, by = made[i-1], keys[i-1]
		}
		if i == 2 {
			template.NotAfter = end
		}
		der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), by)
		if err != nil {
			t.Fatal(err)
		}
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			t.Fatal(err)
		}
		made, keys = append(made, certificate), append(keys, key)
	}
	der, err := x509.MarshalPKCS8PrivateKey(keys[2])
	if err != nil {
		t.Fatal(err)
	}
	authority, err := json.Marshal(map[string][]byte{"root": made[0].Raw, "intermediate": made[1].Raw})
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	text = append(text, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: made[2].Raw})...)
	writeFile(t, filepath.Join(dir, "pki/member.pem"), string(text), 0o600)
	writeFile(t, filepath.Join(dir, "pki/ca.json"), string(authority), 0o600)
	writeFile(t, filepath.Join(dir, "pki/cluster.key"), "secret", 0o600)
}
