// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"filippo.io/age"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/cleatd/cleat/daemon/settings"
	"github.com/cleatd/cleat/internal/backup"
	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/backup/file"
	"github.com/cleatd/cleat/internal/state"
	"github.com/cleatd/cleat/test/support/testage"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// timeOf is a minute for each revision.
func timeOf(revision int64) time.Time { return time.Unix(1e9+60*revision, 0) }

// saveHistory saves a snapshot of the revisions first to last, and returns its path. Revision n
// attaches the key n%2 to the missing lease n, and the ledger has the last revision.
func saveHistory(t *testing.T, dir string, first, last int64, timed bool) string {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, archive.Backup{Cluster: 7, Revision: last, Time: timeOf(last)}.Name()))
	must(t, err)
	defer f.Close()
	w := file.NewWriter(f)
	must(t, w.Bucket(file.Key))
	for n := first; n <= last; n++ {
		record, err := proto.Marshal(&mvccpb.KeyValue{
			Key:            fmt.Append(nil, n%2),
			CreateRevision: 2,
			ModRevision:    n,
			Version:        1,
			Lease:          n,
		})
		must(t, errors.Join(err, w.Put(file.AppendRevision(nil, n, 0, false), record)))
	}
	must(t, errors.Join(w.Bucket(file.Lease), w.Bucket(file.Meta),
		w.Put([]byte(file.FinishedCompaction), file.AppendRevision(nil, first, 0, false))))
	must(t, errors.Join(w.Bucket(file.Ledger), w.Put(fmt.Append(nil, "b\x00", last), []byte{1, 0}),
		w.Bucket(file.Origins)))
	for n := first; timed && n <= last; n += 2 {
		must(t, w.Put(binary.BigEndian.AppendUint64([]byte{timeTable(t)}, uint64(n)),
			binary.AppendUvarint([]byte{1}, uint64(timeOf(n).UnixMilli()))))
	}
	size, err := w.Close()
	sum := sha256.New()
	_, copyErr := io.Copy(sum, f)
	_, writeErr := f.WriteAt(sum.Sum(nil), size)
	must(t, errors.Join(err, copyErr, writeErr))
	return f.Name()
}

func timeTable(t *testing.T) byte {
	for table := range byte(255) {
		if _, _, ok := state.OriginTime([]byte{table, 0, 0, 0, 0, 0, 0, 0, 1}, []byte{1, 1}); ok {
			return table
		}
	}
	t.Fatal("no table has times")
	return 0
}

type written struct {
	*Source
	backup.Contents
	ledger string
}

// write also checks that only the result is left.
func write(t *testing.T, r SourceRequest) (w written, err error) {
	t.Helper()
	r.Done, r.Total = new(atomic.Int64), new(atomic.Int64)
	dir := t.TempDir()
	w.Source, err = WriteSnapshot(t.Context(), r, filepath.Join(dir, "out.db"))
	if left, _ := os.ReadDir(dir); len(left) > 1 || (len(left) == 1) != (err == nil) {
		t.Errorf("after %v, it left %v", err, left)
	}
	if err != nil {
		return w, Advise(err)
	}
	s, err := file.Open(filepath.Join(dir, "out.db"), false)
	must(t, err)
	defer s.Close()
	w.Contents, err = backup.Check(s.Reader, 0)
	must(t, err)
	must(t, backup.WalkLedger(s.Reader, func(i state.LedgerItem) error {
		w.ledger += string(i.Key)
		return nil
	}))
	return w, nil
}

func TestWrite_MomentOfSnapshots(t *testing.T) {
	dir := t.TempDir()
	older := saveHistory(t, dir, 2, 10, true)
	saveHistory(t, dir, 14, 20, true)
	for _, c := range []struct {
		source   string
		at, want Moment
		says     string // the error or the warning
	}{
		{dir, Moment{}, Moment{Revision: 20, Time: timeOf(20)}, ""},
		{dir, Moment{Revision: 5}, Moment{Revision: 5, Time: timeOf(6)}, ""},
		{older, Moment{Revision: 2}, Moment{Revision: 2, Time: timeOf(2)}, ""},
		{dir, Moment{Revision: 10}, Moment{Revision: 10, Time: timeOf(10)}, ""},
		{dir, Moment{Time: timeOf(17)}, Moment{Revision: 16, Time: timeOf(16)}, ""},
		{dir, Moment{Time: timeOf(14)}, Moment{Revision: 14, Time: timeOf(14)}, ""},
		{dir, Moment{Time: timeOf(99)}, Moment{Revision: 20, Time: timeOf(20)}, "its latest state was restored"},
		{older, Moment{Time: timeOf(17)}, Moment{Revision: 10, Time: timeOf(10)}, "its latest state was restored"},
		{dir, Moment{Time: timeOf(1)}, Moment{}, "from revision 2 of"},
		{dir, Moment{Time: timeOf(12)}, Moment{}, filepath.Base(older) + ", has revision 10"},
		{dir, Moment{Revision: 13}, Moment{}, "from revision 14 of"},
		{dir, Moment{Revision: 21}, Moment{}, "to revision 20 of"},
		{saveHistory(t, t.TempDir(), 2, 4, false), Moment{Time: timeOf(3)}, Moment{}, "a revision from 2 to 4"},
	} {
		w, err := write(t, SourceRequest{Name: c.source, At: c.at})
		if c.want.Revision == 0 {
			if !errors.Is(err, settings.ErrConfig) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("at %v: %v, want %q", c.at, err, c.says)
			}
			continue
		}
		must(t, err)
		says := strings.Join(w.Warnings, "")
		if w.Reached != c.want || w.Revision != c.want.Revision || w.ledger != "20" || w.Cluster != 7 ||
			!strings.Contains(says, c.says) || (says == "") != (c.says == "") {
			t.Errorf("at %v: %+v at revision %d with ledger %s, want %v and %q", c.at, w.Source, w.Revision, w.ledger,
				c.want, c.says)
		}
	}
}

// A restored cluster may have written to the same directory, and its revisions are used, too.
func TestWrite_ConsidersTheNeighboursOfANamedSnapshot(t *testing.T) {
	dir := t.TempDir()
	named, other := saveHistory(t, dir, 2, 4, true), archive.Backup{Cluster: 8, Revision: 5000, Time: timeOf(9)}.Name()
	must(t, os.WriteFile(filepath.Join(dir, other), nil, 0o600))
	if _, err := write(t, SourceRequest{Name: dir, At: Moment{Revision: 3}}); !errors.Is(err, ErrWhichBackup) {
		t.Errorf("of two clusters: %v", err)
	}
	w, err := write(t, SourceRequest{Name: named, At: Moment{Revision: 3}})
	if err != nil || w.Highest != 5000 || !strings.Contains(fmt.Sprint(w.Warnings), other) {
		t.Errorf("%+v, %v", w.Source, err)
	}
	w, err = write(t, SourceRequest{Name: named, At: Moment{Revision: 3}, KeysOnly: true})
	if err != nil || w.Warnings != nil {
		t.Errorf("only the keys: %+v, %v", w.Source, err)
	}
}

func TestWrite_RevivesTheLeasesOfLiveKeys(t *testing.T) {
	w, err := write(t, SourceRequest{Name: saveHistory(t, t.TempDir(), 2, 300, false), At: Moment{Revision: 200}})
	if err != nil || len(w.Leases) != 2 || w.Leases[0].ID != 199 || w.Leases[1].ID != 200 ||
		w.Leases[0].TTL != revivedTTL {
		t.Errorf("%+v, %v", w.Leases, err)
	}
}

func TestWrite_KeepsAnExistingFile(t *testing.T) {
	path := saveHistory(t, t.TempDir(), 2, 4, false)
	if _, err := WriteSnapshot(t.Context(), SourceRequest{Name: path}, path); !errors.Is(err, settings.ErrConfig) {
		t.Error(err)
	}
}

func TestWrite_LedgerOfAnEncryptedOrCorruptSnapshot(t *testing.T) {
	dir := t.TempDir()
	oldest := saveHistory(t, dir, 2, 4, true)
	saveHistory(t, dir, 2, 6, true)
	plain, err := os.ReadFile(saveHistory(t, t.TempDir(), 2, 8, true))
	must(t, err)
	right := testage.NewIdentity()
	wrong := testage.NewIdentity()
	from, err := age.EncryptReader(bytes.NewReader(plain), right.Recipient())
	must(t, err)
	encrypted, err := io.ReadAll(from)
	newest := filepath.Join(dir, archive.Backup{Cluster: 7, Revision: 8, Time: timeOf(8), Encrypted: true}.Name())
	must(t, errors.Join(err, os.WriteFile(newest, encrypted, 0o600)))
	requests := []SourceRequest{
		{Name: dir},
		{Name: dir, At: Moment{Revision: 3}},
		{Name: newest, Identities: []age.Identity{wrong}},
	}
	for _, r := range requests {
		if _, err := write(t, r); !errors.Is(err, settings.ErrConfig) || !strings.Contains(err.Error(), "--identity") {
			t.Errorf("%+v: %v", r, err)
		}
	}
	_, err = write(t, SourceRequest{Name: dir, At: Moment{Revision: 3}})
	if !strings.HasSuffix(err.Error(), strconv.Quote(oldest)) {
		t.Errorf("no advice for a lost identity: %v", err)
	}
	w, err := write(t, SourceRequest{Name: oldest, At: Moment{Revision: 3}})
	if err != nil || w.ledger != "6" || !strings.Contains(fmt.Sprint(w.Warnings), "--identity") {
		t.Errorf("a named snapshot without the identity: %+v with ledger %s, %v", w.Source, w.ledger, err)
	}
	w, err = write(t, SourceRequest{Name: dir, At: Moment{Revision: 3}, KeysOnly: true})
	if err != nil || w.ledger != "4" || w.Warnings != nil {
		t.Errorf("only the keys: %+v with ledger %s, %v", w.Source, w.ledger, err)
	}
	r := SourceRequest{Name: dir, At: Moment{Revision: 3}, Identities: []age.Identity{right}}
	if w, err := write(t, r); err != nil || w.ledger != "8" || w.Warnings != nil {
		t.Errorf("%+v with ledger %s, %v", w.Source, w.ledger, err)
	}
	encrypted[len(encrypted)/2]++
	must(t, os.WriteFile(newest, encrypted, 0o600))
	w, err = write(t, r)
	if err != nil || w.ledger != "6" ||
		!strings.Contains(fmt.Sprint(w.Warnings), filepath.Base(newest)) {
		t.Errorf("with a corrupt newest snapshot: %+v with ledger %s, %v", w.Source, w.ledger, err)
	}
}
