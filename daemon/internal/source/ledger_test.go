// SPDX-License-Identifier: Apache-2.0

package source

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatd/cleat/backup/archive"
	"github.com/cleatd/cleat/backup/file"
	"github.com/cleatd/cleat/pki"
	"github.com/cleatd/cleat/state"
)

// ledgerWith has the CRL of an issuer, which stands for the CA, and some revocations.
func ledgerWith(issuer string, revoked ...string) state.LedgerCopy {
	items := state.LedgerCopy{}
	items.Set(state.LedgerItem{Bucket: "pki/crl", Key: []byte(issuer), Value: []byte{0}})
	for _, serial := range revoked {
		items.Set(state.LedgerItem{Bucket: "pki/revoked_x509_certs", Key: []byte(serial), Value: []byte("{}")})
	}
	return items
}

func saveLedger(t *testing.T, dir string, cluster uint64, revision int64, items state.LedgerCopy) string {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, archive.Backup{Cluster: cluster, Revision: revision, Time: timeOf(revision)}.Name()))
	must(t, err)
	defer f.Close()
	w := file.NewWriter(f)
	must(t, errors.Join(w.Bucket(file.Key), w.Put(file.AppendRevision(nil, revision, 0, false), nil), w.Bucket(file.Meta), w.Bucket(file.Ledger), items.Walk(w.Put)))
	size, err := w.Close()
	sum := sha256.New()
	_, copyErr := io.Copy(sum, f)
	_, writeErr := f.WriteAt(sum.Sum(nil), size)
	must(t, errors.Join(err, copyErr, writeErr))
	return f.Name()
}

func TestWrite_HasTheRevocationsOfAllHistoriesWithItsCA(t *testing.T) {
	dir := t.TempDir()
	named := saveLedger(t, dir, 1, 2, ledgerWith("A", "1"))
	saveLedger(t, dir, 1, 3, ledgerWith("A", "1", "2"))
	saveLedger(t, dir, 2, 4, ledgerWith("A", "3"))
	corrupt := saveLedger(t, dir, 2, 5, nil)
	saveLedger(t, dir, 3, 6, ledgerWith("B", "4"))
	content, err := os.ReadFile(named)
	renamed := filepath.Join(dir, "mine.db")
	must(t, errors.Join(err, os.WriteFile(renamed, content, 0o600), os.Truncate(corrupt, 100)))
	for _, r := range []Request{{Name: named}, {Name: named, At: Moment{Revision: 2}}, {Name: renamed}} {
		r.Member.ledgers = []*ledger{newLedger("directory", ledgerWith("A", "5")), newLedger("kept", ledgerWith("B", "6"))}
		w, err := write(t, r)
		must(t, err)
		if w.ledger != "A1235" || w.Revision != 2 || len(w.Warnings) != 1 || !strings.Contains(w.Warnings[0], corrupt) {
			t.Errorf("%s at %v: revision %d with ledger %s, %q", r.Name, r.At, w.Revision, w.ledger, w.Warnings)
		}
		if bumped := w.Start != 0; bumped != (r.At != Moment{}) {
			t.Errorf("%s at %v starts at %d", r.Name, r.At, w.Start)
		}
	}
}

func TestWrite_TakesTheCAOfTheMembersClusterButNotOfADrill(t *testing.T) {
	dir := t.TempDir()
	named := saveLedger(t, dir, 1, 2, ledgerWith("A"))
	for cluster, mark := range map[uint64]string{2: "restored", 3: "drill"} {
		items := ledgerWith("A")
		items.Set(state.LedgerItem{Bucket: "z", Key: []byte(mark), Value: []byte{0}})
		saveLedger(t, dir, cluster, int64(cluster)+2, items)
	}
	for cluster, want := range map[uint64]string{0: "A", 1: "A", 2: "Arestored"} {
		if w, err := write(t, Request{Name: named, Member: Member{Cluster: cluster}}); err != nil || w.ledger != want {
			t.Errorf("for cluster %d: %q, %v", cluster, w.ledger, err)
		}
	}
}

func TestWrite_KeepsARotationThatOnlyTheReplacedMemberHas(t *testing.T) {
	generation := func(version int) state.LedgerCopy {
		items := ledgerWith("A")
		record := fmt.Appendf(nil, `{"format":1,"version":%d,"intermediate":"AAA%[1]d"}`, version)
		items.Set(state.LedgerItem{Bucket: "pki/ca", Key: []byte("current"), Value: record})
		return items
	}
	own := newLedger("directory", generation(2))
	r := Request{Name: saveLedger(t, t.TempDir(), 1, 2, generation(1)), Member: Member{ledgers: []*ledger{own}}}
	if w, err := write(t, r); err != nil || own.ca.RotatedSince(w.CA) || w.Warnings != nil {
		t.Errorf("%+v, %v", w.Result, err)
	}
	r.Opens = func(ca *pki.Backup) bool { return ca != own.ca }
	if w, err := write(t, r); err != nil || !own.ca.RotatedSince(w.CA) || !strings.Contains(fmt.Sprint(w.Warnings), "rotate the CA again") {
		t.Errorf("with only the old cluster key: %+v, %v", w.Result, err)
	}
}

func TestOpen_SaysThatTheReplacedMemberIsAhead(t *testing.T) {
	dir := t.TempDir()
	saveHistory(t, dir, 2, 4, true)
	for at, says := range map[Moment]bool{{}: true, {Revision: 3}: false} {
		w, err := write(t, Request{Name: dir, At: at, Member: Member{Cluster: 7, revision: 9}})
		if must(t, err); strings.Contains(fmt.Sprint(w.Warnings), "has revision 9") != says {
			t.Errorf("at %v: %q", at, w.Warnings)
		}
	}
}
