// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

func TestBackup_NamesTheHoldersOfCertificates(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	issue(t, a, Client, named("alice"))
	issue(t, a, Client, named("alice"))
	gone := issue(t, a, Client, named("gone"))
	server := named("db.example.org")
	server.DNSNames = []string{"db.example.org"}
	issue(t, a, Server, server)
	createToken(t, a, TokenRequest{})
	l := c.Ledger.(*ledgertest.Memory)
	serial := []byte(gone.Leaf.SerialNumber.String())
	if _, err := l.Commit(t.Context(), []Op{{Bucket: stepdb.RevokedBucket, Key: serial, Value: []byte("{}")}}); err != nil {
		t.Fatal(err)
	}
	see := func(now time.Time) *Backup {
		b := NewBackup()
		for at, value := range l.Values {
			bucket, key, _ := bytes.Cut([]byte(at), []byte{0})
			b.Scan(string(bucket), key, value, now)
		}
		return b
	}
	b := see(time.Now())
	if got := b.Holders(); !slices.Equal(got, []string{"alice", "db.example.org (server)"}) {
		t.Errorf("holders: %q", got)
	}
	if got := see(time.Now().Add(2 * DefaultClientTTL)).Holders(); len(got) != 0 {
		t.Errorf("after they expired: %q", got)
	}
	text, err := os.ReadFile(keyFile(c))
	if err != nil {
		t.Fatal(err)
	}
	if err := b.CheckClusterKey(text); err != nil {
		t.Error(err)
	}
	if err := b.CheckClusterKey(clusterkey.Ring{testClusterKey(t, 8)}.Encode(nil)); !errors.Is(err, ErrClusterKey) {
		t.Errorf("opened with another key: %v", err)
	}
	if err := NewBackup().CheckClusterKey(text); !errors.Is(err, ErrNoCA) {
		t.Errorf("without a CA: %v", err)
	}
	for bucket, want := range map[string]bool{ledger.CABucket: true, stepdb.RevokedBucket: true, token.Bucket: false, clusterkey.Bucket: false, "other": false} {
		if Restorable(bucket) != want {
			t.Errorf("%s: %v", bucket, !want)
		}
	}
	dir := filepath.Join(t.TempDir(), "new", "pki")
	if err := InstallClusterKey(dir, text); err != nil {
		t.Fatal(err)
	}
	if placed, err := os.ReadFile(filepath.Join(dir, clusterkey.File)); err != nil || !bytes.Equal(placed, text) {
		t.Error(err)
	}
}
