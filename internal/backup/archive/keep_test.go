// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

const year = 365 * 24 * time.Hour

// save adds a backup that is dated offset after noon.
func save(t *testing.T, f Folder, offset time.Duration, revision int64) Backup {
	t.Helper()
	b, err := f.Save(t.Context(), Backup{Time: noon.Add(offset), Revision: revision}, strings.NewReader(""), never)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func list(t *testing.T, f Folder) []Backup {
	t.Helper()
	all, err := f.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func prune(t *testing.T, f Folder, k Keep, before []Backup, saved Backup) {
	t.Helper()
	if _, err := PruneAfter(t.Context(), f, k, before, saved); err != nil {
		t.Fatal(err)
	}
}

func TestPruneAfter_WithWrongClocks(t *testing.T) {
	type backup struct {
		offset   time.Duration
		revision int64
	}
	for name, c := range map[string]struct {
		saved []backup // in this order
		left  []int
	}{
		"a backup from the future ages out":       {[]backup{{year, 2}, {0, 3}, {time.Hour, 4}}, []int{1, 2}},
		"it also does in an idle cluster":         {[]backup{{year, 2}, {0, 2}, {time.Hour, 2}}, []int{1, 2}},
		"the clock goes back by a year":           {[]backup{{0, 2}, {time.Hour, 3}, {-year, 4}}, []int{1, 2}},
		"an hour keeps its highest revision":      {[]backup{{time.Minute, 2}, {0, 3}, {time.Hour, 4}}, []int{1, 2}},
		"a jump ahead deletes no more than usual": {[]backup{{0, 2}, {time.Hour, 3}, {year, 4}}, []int{1, 2}},
		"higher revisions stay and take no place": {[]backup{{0, 8}, {time.Second, 9}, {time.Hour, 2}, {2 * time.Hour, 3}}, []int{2, 3, 1}},
	} {
		t.Run(name, func(t *testing.T) {
			f := Folder{t.TempDir(), 1}
			var saved, want []Backup
			for i, b := range c.saved {
				before := list(t, f)
				saved = append(saved, save(t, f, b.offset, b.revision))
				prune(t, f, Keep{Hourly: 2}, before, saved[i])
			}
			for _, i := range c.left {
				want = append(want, saved[i])
			}
			if got := list(t, f); !slices.Equal(got, want) {
				t.Errorf("left are %v, want %v", got, want)
			}
		})
	}
}

func TestPruneAfter_MembersKeepEachOthersNewBackups(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	save(t, f, -time.Hour, 2)
	before := list(t, f)
	one, two := save(t, f, 0, 2), save(t, f, year, 2)
	prune(t, f, Keep{Hourly: 1}, before, one)
	prune(t, f, Keep{Hourly: 1}, before, two)
	if got := list(t, f); !slices.Equal(got, []Backup{one, two}) {
		t.Errorf("left are %v", got)
	}
}

// A clock that is behind repeats a name. The second backup may have changes of roles that
// the pruning member's snapshot lacks.
func TestPruneAfter_KeepsALaterBackupOfTheSameName(t *testing.T) {
	for name, pruned := range map[string]bool{"the first is still there": false, "the first was pruned": true} {
		t.Run(name, func(t *testing.T) {
			f := Folder{t.TempDir(), 1}
			first := save(t, f, 0, 2)
			if err := os.Chtimes(filepath.Join(f.Path, first.Name()), time.Time{}, time.Now().Add(-time.Minute)); err != nil {
				t.Fatal(err)
			}
			before := list(t, f)
			if pruned {
				if err := f.Remove(t.Context(), first); err != nil {
					t.Fatal(err)
				}
			}
			second := save(t, f, 0, 2)
			slow := save(t, f, time.Minute, 2)
			prune(t, f, Keep{Hourly: 1}, before, slow)
			if got, want := list(t, f), []Backup{second, slow}; !slices.Equal(got, want) {
				t.Errorf("left are %v, want %v", got, want)
			}
		})
	}
}

func TestPruneAfter_DeletesNothingIfTheNewBackupIsGone(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	before := []Backup{save(t, f, 0, 2), save(t, f, time.Hour, 3)}
	prune(t, f, Keep{Hourly: 1}, before, Backup{Cluster: 1, Time: noon.Add(2 * time.Hour), Revision: 4})
	if got := list(t, f); !slices.Equal(got, before) {
		t.Errorf("left are %v", got)
	}
}

func TestPruneAfter_NeitherCountsNorDeletesWhatIsTruncatedDivergedOrForeign(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	save(t, f, 0, 2)
	save(t, Folder{f.Path, 2}, 0, 1)
	if err := os.Truncate(filepath.Join(f.Path, save(t, f, time.Minute, 3).Name()), 7); err != nil {
		t.Fatal(err)
	}
	if err := f.MarkDiverged(t.Context(), save(t, f, 2*time.Minute, 4)); err != nil {
		t.Fatal(err)
	}
	before := list(t, f)
	prune(t, f, Keep{Hourly: 2}, before, save(t, f, time.Hour, 5))
	if got := list(t, Folder{Path: f.Path}); len(got) != 5 {
		t.Errorf("left are %v, want all five", got)
	}
}

func TestPruneAfter_KeepsManualBackupsApart(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	want := []Backup{save(t, f, -time.Hour, 2), save(t, f, 0, 3)}
	for revision := range int64(2) {
		before := list(t, f)
		manual, err := f.Save(t.Context(), Backup{Time: noon.Add(time.Hour), Revision: 4 + revision, Manual: true}, strings.NewReader(""), never)
		if err != nil {
			t.Fatal(err)
		}
		prune(t, f, Keep{Hourly: 1}, before, manual)
		want = append(want, manual)
	}
	if got := list(t, f); !slices.Equal(got, want) {
		t.Fatalf("after manual backups there are %v, want %v", got, want)
	}
	scheduled := save(t, f, 2*time.Hour, 6)
	prune(t, f, Keep{Hourly: 2}, want, scheduled)
	if got, want := list(t, f), append(want[1:], scheduled); !slices.Equal(got, want) {
		t.Errorf("after a scheduled backup there are %v, want %v", got, want)
	}
}

// Released versions prune only names that consist of cluster, time and revision.
func TestName_OfAManualBackupHasAFourthPart(t *testing.T) {
	const name = "cleat-00000000000000ab-20261220T120000Z-manual-r7.db"
	if b, ok := ParseName(name); !ok || b != (Backup{Cluster: 0xab, Time: noon, Revision: 7, Manual: true}) {
		t.Errorf("%+v, %t", b, ok)
	}
	if _, ok := ParseName("cleat-00000000000000ab-manual-20261220T120000Z-r7.db"); ok {
		t.Error("a name that no member writes is a backup")
	}
}

// stalledRemove lets others act before it deletes.
type stalledRemove struct {
	Folder
	meanwhile func()
}

func (s stalledRemove) Remove(ctx context.Context, b Backup) error {
	s.meanwhile()
	return s.Folder.Remove(ctx, b)
}

func TestPruneAfter_KeepsANameReusedAfterItsListing(t *testing.T) {
	f, k := Folder{t.TempDir(), 1}, Keep{Hourly: 1}
	// Modification times are coarser than this test is fast.
	if err := os.Chtimes(filepath.Join(f.Path, save(t, f, 0, 2).Name()), noon, noon); err != nil {
		t.Fatal(err)
	}
	before := list(t, f)
	others := func() {
		for _, at := range []time.Duration{2 * time.Minute, 0} { // the second clock is behind
			before := list(t, f)
			prune(t, f, k, before, save(t, f, at, 2))
		}
	}
	if _, err := PruneAfter(t.Context(), stalledRemove{f, others}, k, before, save(t, f, time.Minute, 2)); err != nil {
		t.Fatal(err)
	}
	if len(list(t, f)) == 0 {
		t.Error("no backup is left")
	}
}

func TestPruneAfter_FrozenClockDoesNotFillTheDir(t *testing.T) {
	f := Folder{t.TempDir(), 1}
	for range 10 {
		before := list(t, f)
		prune(t, f, Keep{24, 7, 4}, before, save(t, f, 0, 2))
		if n := len(list(t, f)); n != 1 {
			t.Fatalf("%d backups", n)
		}
	}
}

// failingRemove fails to delete the backups with some revisions.
type failingRemove struct {
	Folder
	errs map[int64]error
}

func (f failingRemove) Remove(ctx context.Context, b Backup) error {
	if err := f.errs[b.Revision]; err != nil {
		return err
	}
	return f.Folder.Remove(ctx, b)
}

func TestPrune_ContinuesAfterAnUndeletableBackup(t *testing.T) {
	down := errors.New("no response")
	for name, c := range map[string]struct {
		errs    map[int64]error
		deleted int
		want    error
	}{
		"some are locked":            {map[int64]error{1: ErrUndeletable, 2: ErrUndeletable, 3: ErrUndeletable}, 2, ErrUndeletable},
		"some are another's":         {map[int64]error{1: fs.ErrPermission, 2: fs.ErrPermission, 3: fs.ErrPermission}, 2, fs.ErrPermission},
		"a refusal hides no failure": {map[int64]error{1: ErrUndeletable, 2: down}, 3, down},
		"the store is down":          {map[int64]error{1: down, 2: down, 3: down}, 0, down},
	} {
		f := Folder{t.TempDir(), 1}
		for i := range 6 {
			save(t, f, time.Duration(i)*time.Hour, int64(i+1))
		}
		if deleted, err := Prune(t.Context(), failingRemove{f, c.errs}, Keep{Hourly: 1}); deleted != c.deleted || !errors.Is(err, c.want) {
			t.Errorf("%s: deleted %d, %v; want %d, %v", name, deleted, err, c.deleted, c.want)
		}
	}
}
