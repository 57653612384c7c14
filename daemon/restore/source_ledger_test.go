// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/daemon/backups"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/pki"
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
	f, err := os.Create(filepath.Join(dir, archive.Backup{Cluster: cluster, Revision: revision,
		Time: timeOf(revision)}.Name()))
	must(t, err)
	defer f.Close()
	w := file.NewWriter(f)
	must(t, errors.Join(w.Bucket(file.Key), w.Put(file.AppendRevision(nil, revision, 0, false), nil),
		w.Bucket(file.Meta), w.Bucket(file.Ledger), items.Walk(w.Put)))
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
	for _, r := range []SourceRequest{{Name: named}, {Name: named, At: Moment{Revision: 2}}, {Name: renamed}} {
		r.Member.ledgers = []*ledger{newLedger("directory", ledgerWith("A", "5")),
			newLedger("kept", ledgerWith("B", "6"))}
		w, err := write(t, r)
		must(t, err)
		if w.ledger != "A1235" || w.Revision != 2 || len(w.Warnings) != 1 || !strings.Contains(w.Warnings[0], corrupt) {
			t.Errorf("%s at %v: revision %d with ledger %s, %q", r.Name, r.At, w.Revision, w.ledger, w.Warnings)
		}
	}
}

// generation is a ledger after some rotations of the CA, each with a change of the recipients.
func generation(version int, ancestors ...uint64) state.LedgerCopy {
	items := ledgerWith("A")
	record := fmt.Appendf(nil, `{"format":1,"version":%d,"intermediate":"AAA%[1]d"}`, version)
	items.Set(state.LedgerItem{Bucket: "pki/ca", Key: []byte("current"), Value: record})
	items.Set(backups.Agreement{Recipients: backups.Recipients{fmt.Sprint(version)}, Version: uint64(version)}.Item())
	for _, cluster := range ancestors {
		_ = state.Lineage{cluster: 10 * int64(cluster)}.Encode(func(key, value []byte) error {
			items.Set(state.LedgerItem{Bucket: "lineage", Key: key, Value: value})
			return nil
		})
	}
	return items
}

func TestWrite_AsksIfAnAncestorHasALaterCA(t *testing.T) {
	dir := t.TempDir()
	saveLedger(t, dir, 1, 10, generation(3))
	saveLedger(t, dir, 2, 20, generation(2, 1))
	r := SourceRequest{Name: dir, Member: StoredMember{Cluster: 2}, Opens: func(*pki.Backup) bool { return true }}
	if _, err := write(t, r); !errors.Is(err, ErrWhichBackup) || !strings.Contains(err.Error(), "0001 has a later CA") {
		t.Errorf("without a later rotation: %v", err)
	}
	r.Member.ledgers = []*ledger{newLedger("directory", generation(9))}
	if _, err := write(t, r); err != nil {
		t.Errorf("after a later rotation of the member: %v", err)
	}
}

// The clusters 2 and 3 were both restored from cluster 1. Each has the generation of its ID.
func TestWrite_TakesTheCAAndTheRecipientsFromTheLineToTheMember(t *testing.T) {
	dir := t.TempDir()
	first := saveLedger(t, dir, 1, 10, generation(1))
	second := saveLedger(t, dir, 2, 20, generation(2, 1))
	third := saveLedger(t, dir, 3, 30, generation(3, 1))
	rotated := []*ledger{newLedger("directory", generation(9))}
	for name, c := range map[string]struct {
		source string
		member StoredMember
		want   int
	}{
		"a new machine":         {first, StoredMember{}, 1},
		"that cluster's member": {first, StoredMember{Cluster: 1}, 1},
		"a descendant's member": {first, StoredMember{Cluster: 2}, 2},
		"one that has rotated":  {first, StoredMember{Cluster: 2, ledgers: rotated}, 9},
		"the same, no backup":   {first, StoredMember{Cluster: 8, Ancestors: state.Lineage{1: 10}, ledgers: rotated}, 9},
		"a sibling's member":    {second, StoredMember{Cluster: 3, ledgers: rotated}, 2},
		"an ancestor's member":  {third, StoredMember{Cluster: 1}, 3},
	} {
		r := SourceRequest{Name: c.source, Member: c.member, Opens: func(*pki.Backup) bool { return true }}
		w, err := write(t, r)
		must(t, err)
		ca, agreed := w.Ledger.Get("pki/ca", []byte("current")), backups.AgreementOf(w.Ledger)
		if !bytes.Equal(ca, generation(c.want).Get("pki/ca", []byte("current"))) || agreed.Version != uint64(c.want) {
			t.Errorf("%s: the CA %s and the recipients %v, want those of generation %d", name, ca, agreed, c.want)
		}
		for _, text := range []string{"rotate the CA again", "has changed backup-recipients"} {
			if isOutdated := c.want < 3; strings.Contains(fmt.Sprint(w.Warnings), text) != isOutdated {
				t.Errorf("%s: of %q, the warnings are %q", name, text, w.Warnings)
			}
		}
	}
}

func TestRelatedLedgers_AreNoneBesideASnapshotOfEtcd(t *testing.T) {
	r := restoreOf(SourceRequest{}, span{1, 10, 0, 100, nil})
	r.backups[1].ledger = unreadableLedger("backup", fs.ErrPermission)
	etcd := &candidate{ledger: newLedger("etcd.db", nil)}
	if related := r.relatedLedgers(t.Context(), etcd.ledger, etcd); related != nil || r.warnings != nil {
		t.Errorf("%v, %q", related, r.warnings)
	}
}

// A recovery from a lagging member lacks the last revocations of its parent.
func TestRelatedLedgers_WarnsOfAnUnreadableAncestor(t *testing.T) {
	r := restoreOf(SourceRequest{}, span{1, 10, 0, 100, nil}, span{2, 2e9, 120, 200, state.Lineage{1: 15}})
	parent := highestRevision(r.historyOf(&candidate{cluster: 1}).backups)
	chosen := highestRevision(r.historyOf(&candidate{cluster: 2}).backups)
	parent.ledger.partial, parent.ledger.err = true, fs.ErrPermission
	r.relatedLedgers(t.Context(), chosen.ledger, chosen)
	if !strings.Contains(fmt.Sprint(r.warnings), parent.name) {
		t.Errorf("the warnings are %q", r.warnings)
	}
}

func TestWrite_KeepsARotationThatOnlyTheReplacedMemberHas(t *testing.T) {
	own := newLedger("directory", generation(2))
	r := SourceRequest{Name: saveLedger(t, t.TempDir(), 1, 2, generation(1)),
		Member: StoredMember{Cluster: 1, ledgers: []*ledger{own}}}
	r.Opens = func(*pki.Backup) bool { return true }
	w, err := write(t, r)
	if err != nil || own.ca.RotatedSince(w.CA) || !strings.Contains(fmt.Sprint(w.Warnings), "are those of directory") {
		t.Errorf("%+v, %v", w.Source, err)
	}
	r.Opens = func(ca *pki.Backup) bool { return ca != own.ca }
	w, err = write(t, r)
	if err != nil || !own.ca.RotatedSince(w.CA) || !strings.Contains(fmt.Sprint(w.Warnings), "rotate the CA again") {
		t.Errorf("with only the old cluster key: %+v, %v", w.Source, err)
	}
}

func TestWrite_ANamedSnapshotKeepsItsCAIfTheKeyIsUnknown(t *testing.T) {
	dir := t.TempDir()
	named := saveLedger(t, dir, 1, 2, generation(1))
	saveLedger(t, dir, 1, 3, generation(2))
	w, err := write(t, SourceRequest{Name: named})
	if err != nil || !newLedger("", generation(2)).ca.RotatedSince(w.CA) || w.Warnings == nil {
		t.Errorf("%+v, %v", w.Source, err)
	}
}

func TestOpen_SaysThatTheReplacedMemberHasNoBackup(t *testing.T) {
	dir := t.TempDir()
	saveHistory(t, dir, 2, 4, true)
	for changed, says := range map[time.Time]bool{timeOf(4): false, timeOf(5): true} {
		w, err := write(t, SourceRequest{Name: dir, Member: StoredMember{Cluster: 8, revision: 2e9, changed: changed}})
		must(t, err)
		if strings.Contains(fmt.Sprint(w.Warnings), "has no backup") != says {
			t.Errorf("changed at %v: %q", changed, w.Warnings)
		}
	}
}

func TestOpen_SaysThatTheReplacedMemberIsAhead(t *testing.T) {
	dir := t.TempDir()
	saveHistory(t, dir, 2, 4, true)
	for at, says := range map[Moment]bool{{}: true, {Revision: 3}: false} {
		w, err := write(t, SourceRequest{Name: dir, At: at, Member: StoredMember{Cluster: 7, revision: 9}})
		must(t, err)
		if strings.Contains(fmt.Sprint(w.Warnings), "has revision 9") != says {
			t.Errorf("at %v: %q", at, w.Warnings)
		}
	}
}
