// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/clusterkey"
	"github.com/cleatd/cleat/pki/internal/ledger"
	"github.com/cleatd/cleat/pki/internal/ledgertest"
)

func TestCA_IsCommittedAfterTheClusterKeyIsOnDisk(t *testing.T) {
	c := testConfig(t)
	if err := os.MkdirAll(filepath.Join(c.Dir, clusterkey.File+".tmp"), 0o700); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), c); err == nil {
		t.Fatal("opened without a cluster key")
	}
	if n := c.Ledger.(*ledgertest.Memory).Count(t, ledger.CABucket); n != 0 {
		t.Error("the ledger has a CA whose key was lost")
	}
}

func TestCA_IsTheSameAfterTwoMembersCreateItAtOnce(t *testing.T) {
	c := testConfig(t)
	winner := open(t, c)
	// The slower member has seen an empty ledger, and has the same cluster key.
	c.keyStore = winner.config.keyStore
	raw, err := createCA(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	record, err := decodeCA(raw)
	if err != nil || !bytes.Equal(record.Root, winner.ca().root.Raw) {
		t.Errorf("the loser has another root (%v)", err)
	}
}

func TestCARecord_OfANewerFormatIsRefused(t *testing.T) {
	c := testConfig(t)
	if _, err := c.Ledger.Commit(t.Context(), []Op{{Bucket: ledger.CABucket, Key: []byte(ledger.CAKey), Value: []byte(`{"format":99}`)}}); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), c); !errors.Is(err, ErrFormat) {
		t.Errorf("got %v, want ErrFormat", err)
	}
}

// Any value in the ledger is either read or refused.
func FuzzCARecord(f *testing.F) {
	c := testConfig(f)
	a := open(f, c)
	f.Add(a.ca().record.raw)
	f.Add([]byte(`{"format":1}`))
	f.Add([]byte(`{"format":1,"intermediate_key":"AQ=="}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		record, err := decodeCA(raw)
		if err != nil {
			return
		}
		if i, err := record.open(a.config); err == nil && i.locked == nil && i.signer == nil {
			t.Fatal("opened without a signer")
		}
		if sealed, err := clusterkey.Reseal(raw, currentCA{a}.Decode, a.config.keyStore.Ring(), testClusterKey(t, 1)); err == nil && sealed != nil {
			if _, err := decodeCA(sealed); err != nil {
				t.Fatalf("unreadable after resealing: %v", err)
			}
		}
		b := NewBackup()
		b.Scan(ledger.CABucket, []byte(ledger.CAKey), raw, time.Now())
		_ = b.CheckClusterKey(a.config.keyStore.Ring().Encode(nil))
	})
}

func FuzzDecodeCA(f *testing.F) {
	f.Add([]byte(`{"format":1}`))
	f.Add([]byte(`{"format":2,"version":7,"root":"AA==","rotation":{"step":"issuing","other":{"root":"AA=="}}}`))
	f.Add([]byte(`{"format":2,"between":["AA=="],"cross":"AA=="}`))
	key := testClusterKey(f, 7)
	if raw, err := newCARecord(f.Context(), 1, key); err == nil {
		f.Add(raw)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		record, err := decodeCA(raw)
		if err != nil {
			return
		}
		if record.Rotation != nil {
			_ = record.Rotation.Other // must be readable
		}
		i, err := record.openWith(ledger.Discard{}, clusterkey.Ring{key})
		if err != nil {
			return
		}
		if _, err := i.authority(t.Context()); err != nil || len(i.roots) == 0 || len(i.chain) == 0 {
			t.Errorf("opened without %d roots and %d certificates", len(i.roots), len(i.chain))
		}
	})
}

// A member restarted forever on a certificate that did not parse, and served one whose
// signature was wrong.
func TestOpen_RefusesACorruptCertificateInItsCopyOfTheCA(t *testing.T) {
	c := testConfig(t)
	open(t, c)
	path := filepath.Join(c.Dir, caFile)
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	record, err := decodeCA(good)
	if err != nil {
		t.Fatal(err)
	}
	c.Offline, c.Registerer = true, nil
	for name, der := range map[string][]byte{"root": record.Root, "intermediate": record.Intermediate} {
		for at := len(der) - 1; at >= 0; at -= 7 {
			der[at] ^= 1
			corrupt, err := json.Marshal(record)
			der[at] ^= 1
			if err := errors.Join(err, os.WriteFile(path, corrupt, 0o600)); err != nil {
				t.Fatal(err)
			}
			if _, err := Open(t.Context(), c); !errors.Is(err, ErrFormat) || !strings.Contains(err.Error(), caFile+" is corrupt") {
				t.Fatalf("byte %d of the %s: %v; want ErrFormat and the file", at, name, err)
			}
		}
	}
}
