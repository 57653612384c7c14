// SPDX-License-Identifier: Apache-2.0

package source

import (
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
	for _, r := range []Request{{Name: named}, {Name: named, At: Moment{Revision: 2}}, {Name: renamed}} {
		r.Member.ledgers = []*ledger{newLedger("directory", ledgerWith("A", "5")),
			newLedger("kept", ledgerWith("B", "6"))}
		w, err := write(t, r)
		must(t, err)
		if w.ledger != "A1235" || w.Revision != 2 || len(w.Warnings) != 1 || !strings.Contains(w.Warnings[0], corrupt) {
			t.Errorf("%s at %v: revision %d with ledger %s, %q", r.Name, r.At, w.Revision, w.ledger, w.Warnings)
		}
	}
}

// generation is a ledger of a descendant of cluster 1, after some rotations of the CA.
func generation(version int) state.LedgerCopy {
	items := ledgerWith("A")
	record := fmt.Appendf(nil, `{"format":1,"version":%d,"intermediate":"AAA%[1]d"}`, version)
	items.Set(state.LedgerItem{Bucket: "pki/ca", Key: []byte("current"), Value: record})
	_ = state.Lineage{1: 15}.Encode(func(key, value []byte) error {
		items.Set(state.LedgerItem{Bucket: "lineage", Key: key, Value: value})
		return nil
	})
	return items
}

func TestChooseCA_OnlyOfASuccessor(t *testing.T) {
	production, drill, successor := span{1, 10, 0, 100, nil}, span{2, 2e9, 50, 110, nil}, span{3, 3e9, 120, 200, nil}
	beside := span{4, 4e9, 150, 300, nil}
	rotated := []*ledger{newLedger("9", generation(9))}
	for name, c := range map[string]struct {
		member Member
		spans  []span
		want   string
	}{
		"a drill": {
			Member{}, []span{drill}, "1",
		},
		"the directory of a drill": {
			Member{Cluster: 2, ledgers: rotated}, []span{drill}, "1",
		},
		"one that saved no backup": {
			Member{Cluster: 9, began: minute(50), active: minute(110), ledgers: rotated}, nil, "1",
		},
		"a drill of an idle cluster": {
			Member{Cluster: 1, active: minute(130)}, []span{successor}, "1",
		},
		"a successor": {
			Member{}, []span{drill, successor}, "3",
		},
		"a drill of the successor": {
			Member{}, []span{successor, beside}, "3",
		},
		"its directory": {
			Member{Cluster: 4, Ancestors: state.Lineage{1: 15, 3: 3e9}, began: minute(150), ledgers: rotated},
			[]span{successor, beside}, "3",
		},
		"the successor's directory": {
			Member{Cluster: 3, began: minute(120), ledgers: rotated}, []span{successor}, "9",
		},
		"a successor without backups": {
			Member{Cluster: 9, began: minute(101), ledgers: rotated}, []span{drill}, "9",
		},
	} {
		r := restoreOf(Request{Member: c.member}, append(c.spans, production)...)
		for _, b := range r.backups {
			b.ledger = newLedger(fmt.Sprint(b.cluster), generation(int(b.cluster)))
		}
		r.chosenHistory = r.historyOf(&candidate{cluster: 1}).backups
		if l, err := r.chooseCA(t.Context(), r.chosenHistory[1]); err != nil || l.name != c.want {
			t.Errorf("%s: the CA of cluster %s, want %s: %v", name, l.name, c.want, err)
		}
	}
}

// A recovery from a lagging member lacks the last revocations of its parent.
func TestMergeRevocations_WarnsOfAnUnreadableAncestor(t *testing.T) {
	r := restoreOf(Request{}, span{1, 10, 0, 100, nil}, span{2, 2e9, 120, 200, state.Lineage{1: 15}})
	parent := highestRevision(r.historyOf(&candidate{cluster: 1}).backups)
	chosen := highestRevision(r.historyOf(&candidate{cluster: 2}).backups)
	parent.ledger.partial, parent.ledger.err = true, fs.ErrPermission
	r.mergeRevocations(t.Context(), chosen.ledger, chosen)
	if !strings.Contains(fmt.Sprint(r.warnings), parent.name) {
		t.Errorf("the warnings are %q", r.warnings)
	}
}

func TestWrite_KeepsARotationThatOnlyTheReplacedMemberHas(t *testing.T) {
	own := newLedger("directory", generation(2))
	r := Request{Name: saveLedger(t, t.TempDir(), 1, 2, generation(1)),
		Member: Member{Cluster: 1, ledgers: []*ledger{own}}}
	r.Opens = func(*pki.Backup) bool { return true }
	w, err := write(t, r)
	if err != nil || own.ca.RotatedSince(w.CA) || !strings.Contains(fmt.Sprint(w.Warnings), "are those of directory") {
		t.Errorf("%+v, %v", w.Result, err)
	}
	r.Opens = func(ca *pki.Backup) bool { return ca != own.ca }
	w, err = write(t, r)
	if err != nil || !own.ca.RotatedSince(w.CA) || !strings.Contains(fmt.Sprint(w.Warnings), "rotate the CA again") {
		t.Errorf("with only the old cluster key: %+v, %v", w.Result, err)
	}
}

func TestWrite_ANamedSnapshotKeepsItsCAIfTheKeyIsUnknown(t *testing.T) {
	dir := t.TempDir()
	named := saveLedger(t, dir, 1, 2, generation(1))
	saveLedger(t, dir, 1, 3, generation(2))
	w, err := write(t, Request{Name: named})
	if err != nil || !newLedger("", generation(2)).ca.RotatedSince(w.CA) || w.Warnings == nil {
		t.Errorf("%+v, %v", w.Result, err)
	}
}

func TestOpen_SaysThatTheReplacedMemberHasNoBackup(t *testing.T) {
	dir := t.TempDir()
	saveHistory(t, dir, 2, 4, true)
	for changed, says := range map[time.Time]bool{timeOf(4): false, timeOf(5): true} {
		w, err := write(t, Request{Name: dir, Member: Member{Cluster: 8, revision: 2e9, changed: changed}})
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
		w, err := write(t, Request{Name: dir, At: at, Member: Member{Cluster: 7, revision: 9}})
		must(t, err)
		if strings.Contains(fmt.Sprint(w.Warnings), "has revision 9") != says {
			t.Errorf("at %v: %q", at, w.Warnings)
		}
	}
}
