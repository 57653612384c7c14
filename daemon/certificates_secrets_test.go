// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"bytes"
	"crypto/aes"
	"crypto/cipher"
	"crypto/ecdsa"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/kv"
	"github.com/cleatd/cleat/raft"
)

// secretForms is a secret in all encodings in which it could appear.
type secretForms struct {
	name  string
	forms [][]byte
}

// newSecretForms takes the random part of a key and its encodings. It searches
// for parts, because PEM breaks lines anywhere.
func newSecretForms(name string, random [][]byte, whole ...[]byte) secretForms {
	m := secretForms{name: name}
	add := func(s []byte) {
		m.forms = append(m.forms, []byte(base64.StdEncoding.EncodeToString(s)), []byte(base64.URLEncoding.EncodeToString(s)))
	}
	for _, s := range append(whole, random...) {
		m.forms = append(m.forms, s, []byte(hex.EncodeToString(s)), []byte(strings.ToUpper(hex.EncodeToString(s))))
	}
	const part = 15 // bytes: too many to match by chance
	for _, s := range random {
		for at := range len(s) - part + 1 { // the encoded text may contain it at any offset
			add(s[at : at+part])
		}
	}
	return m
}

func (m secretForms) isIn(text []byte) bool {
	for _, form := range m.forms {
		if bytes.Contains(text, form) {
			return true
		}
	}
	return false
}

// clusterSecrets returns the keys in a cluster.key.
func clusterSecrets(t *testing.T, text []byte) (secrets [][]byte) {
	t.Helper()
	for {
		var block *pem.Block
		block, text = pem.Decode(text)
		if block == nil {
			return secrets
		}
		secrets = append(secrets, block.Bytes)
	}
}

// decrypt decrypts a key as the format documents it, independently of the tested
// code. It returns a plain key unchanged.
func decrypt(t *testing.T, sealed []byte, role string, secrets [][]byte) []byte {
	t.Helper()
	const header = 1 + 8
	for _, secret := range secrets {
		sealing, err := hkdf.Key(sha256.New, secret, nil, "cleat seals CA keys", 32)
		if err != nil {
			t.Fatal(err)
		}
		block, err := aes.NewCipher(sealing)
		if err != nil {
			t.Fatal(err)
		}
		aead, err := cipher.NewGCM(block)
		if err != nil {
			t.Fatal(err)
		}
		body := sealed[header:]
		der, err := aead.Open(nil, body[:aead.NonceSize()], body[aead.NonceSize():], append(bytes.Clone(sealed[:header]), role...))
		if err == nil {
			return der
		}
	}
	return sealed[header:]
}

// secretsOf returns a member's cluster keys and the CA's private keys.
func secretsOf(t *testing.T, ca []byte, keys ...[]byte) []secretForms {
	t.Helper()
	var secrets [][]byte
	for _, text := range keys {
		secrets = append(secrets, clusterSecrets(t, text)...)
	}
	found := []secretForms{newSecretForms("a cluster key", secrets)}
	var record struct {
		RootKey         []byte `json:"root_key"`
		IntermediateKey []byte `json:"intermediate_key"`
	}
	if err := json.Unmarshal(ca, &record); err != nil {
		t.Fatal(err)
	}
	for role, sealed := range map[string][]byte{"root": record.RootKey, "intermediate": record.IntermediateKey} {
		der := decrypt(t, sealed, role, secrets)
		key, err := x509.ParsePKCS8PrivateKey(der)
		if err != nil {
			t.Fatalf("the %s key: %v", role, err)
		}
		private := key.(*ecdsa.PrivateKey)
		scalar, err := private.Bytes()
		if err != nil {
			t.Fatal(err)
		}
		sec1, err := x509.MarshalECPrivateKey(private)
		if err != nil {
			t.Fatal(err)
		}
		found = append(found, newSecretForms("the "+role+" key", [][]byte{scalar}, der, sec1))
	}
	return found
}

// readableData returns all data that must not contain keys, by place.
func readableData(t *testing.T, m *testMember, backup string, said string) map[string][]byte {
	t.Helper()
	all := map[string][]byte{"the journal": []byte(said)}
	for name, root := range map[string]string{
		"state/": filepath.Join(m.d.process.Config().DataDir, "state"), "raft/": filepath.Join(m.d.process.Config().DataDir, "raft"), "a backup": backup,
	} {
		err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			text, err := os.ReadFile(path)
			all[name] = append(all[name], text...)
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	// Tables are compressed, which may split a text.
	store, err := kv.Open(kv.Options{Dir: filepath.Join(m.d.process.Config().DataDir, "state"), Fatal: func(err error) { t.Error(err) }})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	view, err := store.View()
	if err != nil {
		t.Fatal(err)
	}
	defer view.Close()
	err = state.View{View: view}.Ledger(func(key, value []byte) error {
		all["the ledger"] = append(append(all["the ledger"], key...), value...)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// findExposedSecrets runs members through everything that moves keys: the CA is
// created, a machine joins, another gets a checkpoint, the cluster key is
// rotated, a snapshot is saved. It returns the secrets found in each place.
func findExposedSecrets(t *testing.T) map[string][]string {
	t.Helper()
	var said logBuffer
	short := func(o *Options) {
		// One segment holds every entry, so that the search also covers truncated ones.
		o.faults.raft = func(c *raft.Config) { c.SnapshotBytes, c.TrailingBytes, c.SegmentBytes = 4<<10, 1, 4<<20 }
		o.Logger = NewLogger(&said, o.Level)
	}
	o := advertisedOptions(t, "one")
	short(&o)
	first := startMember(t, o)
	first.issue()
	early := first.backup()
	var keys [][]byte // every version of cluster.key
	rotate := func() string {
		text, err := os.ReadFile(first.keyFile())
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, text)
		r, err := first.adminClient().RotateClusterKey(testContext(t), &admin.RotateClusterKeyRequest{})
		if err != nil {
			t.Fatal(err)
		}
		return r.New
	}
	first.hasKey(rotate())
	first.cutLog(0)
	o = advertisedOptions(t, "late")
	short(&o)
	late := startMember(t, o)
	late.join(first.invite(&admin.InviteRequest{}))
	late.awaitVoter()
	late.issue()
	last := rotate() // its entry is the last in the logs
	first.hasKey(last)
	late.hasKey(last)
	file := late.backup()
	text, err := os.ReadFile(first.keyFile())
	if err != nil {
		t.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(filepath.Dir(first.keyFile()), "ca.json"))
	if err != nil {
		t.Fatal(err)
	}
	all := secretsOf(t, ca, append(keys, text)...)
	if err := late.shutdown(); err != nil {
		t.Fatal(err)
	}
	_ = first.shutdown() // fails, because it has no quorum
	found := make(map[string][]string)
	for _, l := range []struct {
		*testMember
		backup string
	}{{first, early}, {late, file}} {
		for place, text := range readableData(t, l.testMember, l.backup, said.String()) {
			if len(text) == 0 {
				t.Errorf("%s is empty", place)
			}
			for _, m := range all {
				if m.isIn(text) {
					found[place] = append(found[place], m.name)
				}
			}
		}
	}
	return found
}
