// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
)

func TestClusterKeyStore_DoesNotWriteACredentialToTheDisk(t *testing.T) {
	c := testConfig(t)
	c.Credential = filepath.Join(t.TempDir(), "cluster.key")
	secret := testClusterKey(t, 5)
	if err := os.WriteFile(c.Credential, clusterkey.Ring{secret}.Encode(nil), 0o600); err != nil {
		t.Fatal(err)
	}
	a := open(t, c)
	if err := issues(t, a); err != nil {
		t.Fatal(err)
	}
	if status := a.ClusterKeyStatus(); status.Key != secret.ID() || !status.Credential || status.PlainFile || status.StaleCredential {
		t.Errorf("%+v", status)
	}
	if _, err := os.Stat(keyFile(c)); !os.IsNotExist(err) {
		t.Fatalf("the key is on the disk: %v", err)
	}
	if r, err := a.RotateClusterKey(t.Context(), time.Second); err != nil || r.Old != secret.ID() {
		t.Fatal(r, err)
	}
	next, _ := a.config.keyStore.Ring().ByID(a.ClusterKeyStatus().Key)
	if text, err := os.ReadFile(keyFile(c)); err != nil || bytes.Contains(text, []byte("CLEAT CLUSTER KEY")) ||
		!bytes.Contains(text, []byte("CLEAT SEALED CLUSTER KEY")) || bytes.Contains(text, clusterSecret(t, clusterkey.Ring{next}.Encode(nil))) {
		t.Errorf("the next key is on the disk as %q (%v)", text, err)
	}
	again := open(t, c)
	if err := issues(t, again); err != nil {
		t.Error(err)
	}
	if status := again.ClusterKeyStatus(); !status.StaleCredential {
		t.Errorf("the status does not report the stale credential: %+v", status)
	}
	if err := again.Lock(t.Context(), true); !errors.Is(err, ErrLastClusterKey) {
		t.Errorf("a credential was removed: %v", err)
	}
	token, _, err := a.CreateToken(t.Context(), TokenRequest{})
	if err != nil {
		t.Fatal(err)
	}
	j := join(t, token)
	j.Credential = c.Credential
	if err := j.Accept(admit(t, a, j, 2)); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(filepath.Join(j.dir, clusterkey.File)); err != nil || bytes.Contains(text, []byte("CLEAT CLUSTER KEY")) {
		t.Errorf("a machine that joins keeps its credential on the disk: %q (%v)", text, err)
	}
}

// exportTo writes the cluster key in use to the credential, as cleatctl ca key seal
// has systemd do it.
func exportTo(t *testing.T, a *Authority, credential string) {
	t.Helper()
	text, _, err := a.ExportClusterKey(t.Context())
	if err == nil {
		err = os.WriteFile(credential, text, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestClusterKeyStore_RemovesThePlainKeyOnceThereIsACredential(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	if err := a.RemovePlainKey(t.Context()); !errors.Is(err, ErrLastClusterKey) {
		t.Errorf("without a credential: %v, want %v", err, ErrLastClusterKey)
	}
	c.Credential = filepath.Join(t.TempDir(), "cluster.key")
	exportTo(t, a, c.Credential)
	a = open(t, c)
	if status := a.ClusterKeyStatus(); !status.Credential || !status.PlainFile {
		t.Fatalf("%+v", status)
	}
	if err := a.RemovePlainKey(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(keyFile(c)); !os.IsNotExist(err) || a.ClusterKeyStatus().PlainFile {
		t.Errorf("the key is on the disk: %v, %+v", err, a.ClusterKeyStatus())
	}
	if err := issues(t, open(t, c)); err != nil {
		t.Error(err)
	}
}

func TestClusterKeyStore_OpensTheCAWithARenewedCredential(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	c.Credential = filepath.Join(t.TempDir(), "cluster.key")
	exportTo(t, a, c.Credential)
	a = open(t, c)
	if _, err := a.RotateClusterKey(t.Context(), time.Second); err != nil {
		t.Fatal(err)
	}
	if err := a.RemovePlainKey(t.Context()); !errors.Is(err, ErrLastClusterKey) {
		t.Errorf("with a stale credential: %v, want %v", err, ErrLastClusterKey)
	}
	exportTo(t, a, c.Credential) // the old credential has sealed the new key on the disk
	a = open(t, c)
	if status := a.ClusterKeyStatus(); status.Locked != nil || status.StaleCredential {
		t.Errorf("%+v", status)
	}
	if err := errors.Join(issues(t, a), a.RemovePlainKey(t.Context()), issues(t, open(t, c))); err != nil {
		t.Error(err)
	}
}
