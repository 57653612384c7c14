// SPDX-License-Identifier: Apache-2.0

package pki

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/pki/internal/ledgertest"
	"github.com/cleatd/cleat/pki/internal/revocation"
	"github.com/cleatd/cleat/pki/internal/stepdb"
	"github.com/cleatd/cleat/pki/internal/token"
)

// scanLedger returns the ledger as it is now, and its items.
func scanLedger(c Config) (b *Backup, items []Op) {
	b = NewBackup()
	for at, value := range c.Ledger.(*ledgertest.Memory).Values {
		bucket, key, _ := strings.Cut(at, "\x00")
		b.Scan(bucket, []byte(key), value, time.Now())
		items = append(items, Op{Bucket: bucket, Key: []byte(key), Value: value})
	}
	return b, items
}

func TestBackup_LacksRevocationsAndCertificates(t *testing.T) {
	c, foreign := testConfig(t), testConfig(t)
	a := open(t, c)
	open(t, foreign)
	older, _ := scanLedger(c)
	unrelated, _ := scanLedger(foreign)
	issue(t, a, Client, named("valid"))
	issue(t, a, Client, named("gone"))
	if _, err := a.Revoke(t.Context(), RevokeRequest{Which: "gone"}); err != nil {
		t.Fatal(err)
	}
	if _, err := a.crls.Update(t.Context()); err != nil {
		t.Fatal(err)
	}
	newer, items := scanLedger(c)
	var lacking []string
	for _, i := range items {
		if older.Lacks(newer, i.Bucket, i.Key, i.Value) {
			lacking = append(lacking, i.Bucket)
		}
		if unrelated.Lacks(newer, i.Bucket, i.Key, i.Value) || newer.Lacks(newer, i.Bucket, i.Key, i.Value) {
			t.Errorf("another CA or the same ledger lacks %s %s", i.Bucket, i.Key)
		}
	}
	want := []string{
		revocation.ClosedBucket, revocation.CRLBucket, revocation.FamiliesBucket, revocation.FamiliesBucket, stepdb.RevokedBucket,
		stepdb.CertificatesBucket, stepdb.CertificatesBucket, stepdb.DataBucket, stepdb.DataBucket,
	}
	slices.Sort(lacking)
	if !slices.Equal(lacking, want) {
		t.Errorf("the older ledger lacks %q, want %q", lacking, want)
	}
}

func FuzzReadSaved(f *testing.F) {
	f.Add(`{"format":1,"revoked":{"17":0,"18":9223372036854775807,"x":1}}`)
	f.Fuzz(func(t *testing.T, text string) {
		dir := t.TempDir()
		for _, name := range []string{caFile, "revoked.json"} {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		b := NewBackup()
		for _, op := range ReadSaved(dir, time.Now()) {
			b.Scan(op.Bucket, op.Key, op.Value, time.Now())
		}
	})
}

func TestBackup_RevokesWhatAnotherLedgerHasRenewed(t *testing.T) {
	for reason, want := range map[string]int{"key-compromise": 2, "superseded": 0} {
		c := testConfig(t)
		a, memory := open(t, c), c.Ledger.(*ledgertest.Memory)
		stolen := issue(t, a, Client, named("alice")).Leaf
		common := maps.Clone(memory.Values)
		mustRevoke(t, a, RevokeRequest{DER: stolen.Raw, Reason: reason})
		merged, _ := scanLedger(c)

		memory.Values = common
		mustRenew(t, a, mustRenew(t, a, stolen))
		issue(t, a, Client, named("alice"))
		branch, items := scanLedger(c)
		lacking := slices.DeleteFunc(items, func(i Op) bool { return !merged.Lacks(branch, i.Bucket, i.Key, i.Value) })
		for _, i := range lacking {
			merged.Scan(i.Bucket, i.Key, i.Value, time.Now())
		}
		if got := merged.RevokeRenewals(); len(got) != want {
			t.Errorf("%s: %d renewals are revoked, want %d", reason, len(got), want)
		}
	}
}

func TestBackup_LacksRevokedOneTimeTokens(t *testing.T) {
	c := testConfig(t)
	a := open(t, c)
	forAlice(t, a)
	older, _ := scanLedger(c)
	mustRevoke(t, a, RevokeRequest{Which: "alice"})
	newer, items := scanLedger(c)
	items = slices.DeleteFunc(items, func(i Op) bool { return !older.Lacks(newer, i.Bucket, i.Key, i.Value) })
	if len(items) != 1 || items[0].Bucket != token.SpentBucket {
		t.Errorf("the older ledger lacks %+v", items)
	}
}
