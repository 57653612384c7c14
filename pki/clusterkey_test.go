// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

func testClusterKey(t testing.TB, fill byte) clusterkey.Key {
	t.Helper()
	k, err := clusterkey.New(bytes.Repeat([]byte{fill}, 32))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// readClusterKey returns the first key in a member's file.
func readClusterKey(path string) (clusterkey.Key, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return clusterkey.Key{}, err
	}
	ring, err := clusterkey.Decode(text, nil)
	if err != nil {
		return clusterkey.Key{}, err
	}
	return ring[0], nil
}

func clusterSecret(t *testing.T, text []byte) []byte {
	t.Helper()
	block, _ := pem.Decode(text)
	if block == nil || len(block.Bytes) != 32 {
		t.Fatal("the cluster key's file is malformed")
	}
	return block.Bytes
}

func TestSealedKey_LeavesNoKeyMaterialInTheLedgerOrTheLog(t *testing.T) {
	c := testConfig(t)
	var logged bytes.Buffer
	c.Logger = slog.New(slog.NewJSONHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
	a := open(t, c)
	issue(t, a, Client, named("alice"))
	if err := a.own.renew(t.Context()); err != nil {
		t.Fatal(err)
	}
	l := c.Ledger.(*ledgertest.Memory)
	where := map[string][]byte{"the log": logged.Bytes()}
	for at, value := range l.Values {
		where[fmt.Sprintf("ledger item %q", at)] = value
	}
	for name, secret := range secrets(t, c) {
		forms := [][]byte{secret, []byte(hex.EncodeToString(secret)), []byte(base64.StdEncoding.EncodeToString(secret))[:40]}
		for place, text := range where {
			for _, form := range forms {
				if bytes.Contains(text, form) {
					t.Errorf("%s is in %s", name, place)
				}
			}
		}
	}
}

// secrets returns all private keys of a member and its CA.
func secrets(t *testing.T, c Config) map[string][]byte {
	t.Helper()
	key, err := readClusterKey(filepath.Join(c.Dir, clusterkey.File))
	if err != nil {
		t.Fatal(err)
	}
	raw, err := c.Ledger.Get(t.Context(), ledger.CABucket, []byte(ledger.CAKey))
	if err != nil {
		t.Fatal(err)
	}
	record, err := decodeCA(raw)
	if err != nil {
		t.Fatal(err)
	}
	scalar := func(private any, err error) []byte {
		if err != nil {
			t.Fatal(err)
		}
		d, err := private.(*ecdsa.PrivateKey).Bytes()
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	text, err := os.ReadFile(filepath.Join(c.Dir, clusterkey.File))
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.LoadX509KeyPair(filepath.Join(c.Dir, identityFile), filepath.Join(c.Dir, identityFile))
	root, rootErr := key.Unseal(clusterkey.RoleRoot, record.RootKey)
	middle, middleErr := key.Unseal(clusterkey.RoleIntermediate, record.IntermediateKey)
	return map[string][]byte{
		"the cluster key":      clusterSecret(t, text),
		"the root key":         scalar(root, rootErr),
		"the intermediate key": scalar(middle, middleErr),
		"the member's key":     scalar(pair.PrivateKey, err),
	}
}
