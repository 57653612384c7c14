// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"encoding/json"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

// otherCA returns the record, with that version, of another CA for the same cluster.
func otherCA(t *testing.T, c Config, version uint64) []byte {
	t.Helper()
	key, err := readClusterKey(filepath.Join(c.Dir, clusterkey.File))
	if err != nil {
		t.Fatal(err)
	}
	raw, err := newCARecord(t.Context(), c.ClusterID, key)
	if err != nil {
		t.Fatal(err)
	}
	record, err := decodeCA(raw)
	if err != nil {
		t.Fatal(err)
	}
	record.Version = version
	raw, err = json.Marshal(record)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func putCA(t *testing.T, c Config, raw []byte) {
	t.Helper()
	if _, err := c.Ledger.Commit(t.Context(), []Op{{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: raw}}); err != nil {
		t.Fatal(err)
	}
}

func TestCAUpdate_AppliesWithoutARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.Replica = c.Ledger.(*ledgertest.Memory).Replica()
		a := open(t, c)
		run(t, a)
		listener, before := a.ClientListenerTLS(), a.ca().intermediate
		raw := otherCA(t, c, 7)
		putCA(t, c, raw)
		pass(time.Second)
		if a.ca().intermediate.Equal(before) {
			t.Fatal("the old CA is still in use")
		}
		if kept, _ := os.ReadFile(filepath.Join(c.Dir, caFile)); string(kept) != string(raw) {
			t.Error("the next start would use the old CA")
		}
		if err := a.own.check(leafOf(a)); err != nil {
			t.Errorf("this member's certificate was not renewed: %v", err)
		}
		shown, err := listener.GetCertificate(nil)
		if err != nil || !shown.Leaf.Equal(leafOf(a)) || string(shown.Certificate[1]) != string(a.ca().intermediate.Raw) {
			t.Errorf("an open listener does not present the member's new certificate: %v", err)
		}
		if _, err := a.Issue(t.Context(), request(t, newKey(t), named("alice")), Client, 0); err != nil {
			t.Error(err)
		}

		older := otherCA(t, c, 6) // as after a crash, when the state is older than ca.json
		putCA(t, c, older)
		pass(time.Second)
		if string(a.ca().record.raw) != string(raw) {
			t.Error("an older record replaced the CA")
		}
		if err := a.refreshCA(t.Context()); err != nil || string(a.ca().record.raw) != string(older) {
			t.Errorf("the current record was not applied: %v", err)
		}
	})
}

func TestCAUpdate_IsRetriedAfterAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := testConfig(t)
		c.Replica = c.Ledger.(*ledgertest.Memory).Replica()
		a := open(t, c)
		run(t, a)
		strange := testClusterKey(t, 9)
		raw, err := clusterkey.Reseal(otherCA(t, c, 0), currentCA{a}.Decode, a.config.keyStore.Ring(), strange)
		if err != nil {
			t.Fatal(err)
		}
		putCA(t, c, raw)
		pass(time.Second)
		if string(a.ca().record.raw) == string(raw) || issues(t, a) != nil {
			t.Fatal("the member uses a CA that it cannot open")
		}
		if err := a.config.keyStore.Add(strange); err != nil {
			t.Fatal(err)
		}
		pass(maxRetry)
		if string(a.ca().record.raw) != string(raw) {
			t.Error("the update was not retried")
		}
	})
}

func TestCAUpdate_ReplacesAnOutdatedCopyOfTheCA(t *testing.T) {
	c := testConfig(t)
	open(t, c)
	key, err := readClusterKey(filepath.Join(c.Dir, clusterkey.File))
	if err != nil {
		t.Fatal(err)
	}
	raw, err := newCARecord(t.Context(), c.ClusterID, key)
	if err != nil {
		t.Fatal(err)
	}
	var logged journal
	c.Logger, c.Offline = slog.New(slog.NewTextHandler(&logged, nil)), true
	a := open(t, c)
	put := func(value []byte) {
		if _, err := c.Ledger.Commit(t.Context(), []Op{{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: value}}); err != nil {
			t.Fatal(err)
		}
	}
	put([]byte(`{"format":99}`))
	if err := a.recordIdentity(t.Context()); !errors.Is(err, ErrFormat) {
		t.Errorf("%v, want ErrFormat", err)
	}
	put(nil)
	if err := a.recordIdentity(t.Context()); err == nil {
		t.Error("no CA in the ledger, and no error")
	}
	put(raw)
	if err := a.recordIdentity(t.Context()); err != nil {
		t.Fatal(err)
	}
	if kept, _ := os.ReadFile(filepath.Join(c.Dir, caFile)); !bytes.Equal(kept, raw) || !strings.Contains(logged.String(), "CA changed") {
		t.Error("the new CA was not saved, or no change was reported")
	}
	if !bytes.Equal(a.ca().record.raw, raw) || a.own.identity.Load().renewAt.After(time.Now()) {
		t.Error("the new CA is not in use, or the member's certificate is not due for renewal")
	}
}
