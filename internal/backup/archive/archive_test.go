// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/file"
)

func never() error { return nil }

var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

func TestDir_SavesWhatTheSnapshotReaderAccepts(t *testing.T) {
	f := Folder{filepath.Join(t.TempDir(), "backups"), 0xab}
	if all, err := f.List(t.Context()); err != nil || len(all) > 0 {
		t.Errorf("without the folder: %v, %v", all, err)
	}
	data := bytes.Repeat([]byte("12345678"), 1<<18)
	b, err := f.Save(t.Context(), Backup{Time: noon, Revision: 7}, bytes.NewReader(data), never)
	if err != nil || b.Name() != "cleat-00000000000000ab-20261220T120000Z-r7.db" || !file.HasChecksum(b.Size) {
		t.Fatalf("%+v, %v", b, err)
	}
	if _, err := file.Open(filepath.Join(f.Path, b.Name()), false); !errors.Is(err, file.ErrNotSnapshot) {
		t.Errorf("the checksum is wrong: %v", err) // the data is no snapshot, which is noticed later
	}
	if all, err := f.List(t.Context()); err != nil || len(all) != 1 || all[0] != b {
		t.Errorf("%+v, %v, want %+v", all, err, b)
	}
	if all, err := (Folder{f.Path, 0xac}).List(t.Context()); err != nil || len(all) != 0 {
		t.Errorf("another cluster has %+v, %v", all, err)
	}
	info, err := os.Stat(filepath.Join(f.Path, b.Name()))
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v: others may read it", info.Mode(), err)
	}
}

// The member that finishes last may have the older snapshot.
func TestDir_NeverReplacesABackup(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	var fast Backup
	overtake := sync.OnceFunc(func() { fast = save(t, f, 0, 2) })
	slow, err := f.Save(t.Context(), Backup{Time: noon, Revision: 2}, bytes.NewReader(make([]byte, BlockSize)), func() error { overtake(); return nil })
	if err != nil {
		t.Fatal(err)
	}
	if got, want := list(t, f), []Backup{fast, slow}; !slices.Equal(got, want) {
		t.Errorf("there are %v, want %v", got, want)
	}
	if entries, err := os.ReadDir(f.Path); err != nil || len(entries) != 2 {
		t.Errorf("the folder has %v, %v", entries, err)
	}
}

// A backup that fails leaves no file behind, and old remains of a crash go.
func TestDir_KeepsNoPartOfABackup(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	remains := filepath.Join(f.Path, "cleat-1-a.db.123.part")
	if err := errors.Join(os.WriteFile(remains, nil, 0o600), os.Chtimes(remains, time.Time{}, time.Now().Add(-48*time.Hour))); err != nil {
		t.Fatal(err)
	}
	stopped := errors.New("stopped")
	_, err := f.Save(t.Context(), Backup{Time: noon}, bytes.NewReader(make([]byte, 3*BlockSize)), func() error { return stopped })
	if entries, listErr := os.ReadDir(f.Path); !errors.Is(err, stopped) || listErr != nil || len(entries) > 0 {
		t.Errorf("%v: the folder has %v, %v", err, entries, listErr)
	}
	_, err = Folder{filepath.Join(f.Path, "not", "mounted"), 1}.Save(t.Context(), Backup{}, strings.NewReader(""), never)
	if err == nil || !strings.Contains(err.Error(), "create the directory above it, or mount its disk") {
		t.Errorf("without the directory above: %v", err)
	}
}

func TestKeep_OneForEachPeriod(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	for hour := range 24 * 40 {
		name := Backup{Cluster: 1, Time: noon.Add(time.Duration(-hour) * time.Hour), Revision: int64(1000 - hour)}.Name()
		if err := os.WriteFile(filepath.Join(f.Path, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	k, err := ParseKeep("3 hourly,  2 daily,4 weekly")
	if err != nil {
		t.Fatal(err)
	}
	deleted, err := Prune(t.Context(), f, k)
	if err != nil || deleted != 24*40-7 {
		t.Errorf("%d deleted, %v", deleted, err)
	}
	all, err := f.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var left []string
	for _, b := range all {
		left = append(left, b.Time.Format("0102T15"))
	}
	// The 20th is a Sunday. The newest backup stands for its hour, day and week.
	if got, want := strings.Join(left, " "), "1129T23 1206T23 1213T23 1219T23 1220T10 1220T11 1220T12"; got != want {
		t.Errorf("left are %s, want %s", got, want)
	}
	if surplus := (Keep{}).Surplus(all); len(surplus) != len(all)-1 {
		t.Errorf("the newest goes, too: %v", surplus)
	}
}

func TestKeep_HighestRevisionStays(t *testing.T) {
	var all []Backup
	for minute, revision := range []int64{5, 102, 102, 11, 11} {
		all = append(all, Backup{Time: noon.Add(time.Duration(minute) * time.Minute), Revision: revision})
	}
	if got, want := (Keep{Hourly: 1}).Surplus(all), []Backup{all[0], all[1], all[3]}; !slices.Equal(got, want) {
		t.Errorf("surplus %v, want %v", got, want)
	}
}

func TestParseKeep_RefusesWhatItDoesNotKnow(t *testing.T) {
	for _, text := range []string{"", "24", "24 hours", "0 daily", "-1 daily", "1 daily, 2 daily", "1 daily,", "24h"} {
		if k, err := ParseKeep(text); err == nil {
			t.Errorf("%q is read as %+v", text, k)
		}
	}
}

func FuzzParseName(f *testing.F) {
	f.Add(Backup{Cluster: 1, Time: noon, Revision: 2}.Name())
	f.Add(Backup{Cluster: 1, Time: noon, Revision: 2, Manual: true, Encrypted: true}.Name())
	f.Add("cleat-0000000000000001-20261220T120000Z-r+2.db")
	f.Fuzz(func(t *testing.T, name string) {
		if b, ok := ParseName(name); ok && b.Name() != name {
			t.Errorf("%q is read as %+v", name, b)
		}
	})
}

func FuzzParseKeep(f *testing.F) {
	f.Add("24 hourly, 7 daily")
	f.Fuzz(func(t *testing.T, text string) {
		if k, err := ParseKeep(text); err == nil && k.Hourly+k.Daily+k.Weekly < 1 {
			t.Errorf("%q is read as %+v", text, k)
		}
	})
}
