// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatd/cleat/internal/backup/archive"
	"github.com/cleatd/cleat/internal/state"
)

func minute(n int) time.Time { return time.Date(2026, 6, 1, 0, n, 0, 0, time.UTC) }

// span is a cluster with two snapshots: of a revision at the first minute, and ten later at the last.
type span struct {
	cluster     uint64
	revision    int64
	first, last int
	ancestors   state.Lineage
}

func restoreOf(request SourceRequest, spans ...span) *sourceSearch {
	r := &sourceSearch{SourceRequest: request}
	for _, s := range spans {
		items := state.LedgerCopy{}
		_ = s.ancestors.Encode(func(key, value []byte) error {
			items.Set(state.LedgerItem{Bucket: "lineage", Key: key, Value: value})
			return nil
		})
		for i, at := range []int{s.first, s.last} {
			c := snapshotCandidate(archive.Backup{Cluster: s.cluster, Revision: s.revision + 10*int64(i),
				Time: minute(at)})
			c.ledger = newLedger(c.name, items)
			r.backups = insert(r.backups, c)
		}
	}
	return r
}

func TestChoose_History(t *testing.T) {
	of1 := state.Lineage{1: 15}
	first, stranger := span{1, 10, 0, 100, nil}, span{4, 5, 20, 100, nil}
	drill, restored := span{2, 2e9, 50, 110, of1}, span{3, 3e9, 120, 200, of1}
	two, siblings := []span{first, restored}, []span{first, restored, {6, 4e9, 210, 220, of1}}
	generations := []span{first, restored, {7, 4e9, 210, 220, state.Lineage{1: 15, 3: 3e9 + 10}}}
	const descends, outside, gap = "descends from", "nor one of its ancestors", "is between the last backup"
	for name, c := range map[string]struct {
		member StoredMember
		at     Moment
		spans  []span
		want   uint64
		asks   string
	}{
		"the only history":            {spans: []span{first}, want: 1},
		"the only one, of a stranger": {member: StoredMember{Cluster: 9}, spans: []span{first}, want: 1},
		"no member":                   {spans: two, asks: "2 clusters; append"},
		"an unknown cluster":          {member: StoredMember{Cluster: 9}, spans: two, asks: "2 clusters; append"},
		"beside a stranger":           {member: StoredMember{Cluster: 1}, spans: []span{first, stranger}, asks: outside},
		"a restored member":           {member: StoredMember{Cluster: 3}, spans: two, want: 3},
		"a member before a restore":   {member: StoredMember{Cluster: 1}, spans: two, asks: descends},
		"a member with a drill":       {member: StoredMember{Cluster: 1}, spans: []span{first, drill}, asks: descends},
		"an abandoned restore":        {member: StoredMember{Cluster: 3}, spans: siblings, asks: outside},
		"an empty cluster on a lost disk": {
			member: StoredMember{Cluster: 4}, spans: []span{first, stranger}, asks: outside,
		},
		"no backup of its own": {
			member: StoredMember{Cluster: 9, Ancestors: state.Lineage{1: 15, 3: 3e9}}, spans: two, want: 3,
		},
		"none, and the same revision of two ancestors": {
			member: StoredMember{Cluster: 9, Ancestors: state.Lineage{1: 15, 3: 15}}, spans: two, want: 3,
		},
		"none, but a sibling has":  {member: StoredMember{Cluster: 9, Ancestors: of1}, spans: two, asks: descends},
		"undo beside a descendant": {member: StoredMember{Cluster: 1, Running: true}, spans: two, want: 1},
		"undo without an own backup": {
			member: StoredMember{Cluster: 9, Ancestors: of1, Running: true}, spans: two, asks: descends,
		},
		"its own revision":      {member: StoredMember{Cluster: 3}, at: Moment{Revision: 3e9}, spans: two, want: 3},
		"an inherited revision": {member: StoredMember{Cluster: 3}, at: Moment{Revision: 12}, spans: two, want: 1},
		"one of a grandparent":  {member: StoredMember{Cluster: 7}, at: Moment{Revision: 12}, spans: generations, want: 1},
		"a discarded revision": {
			member: StoredMember{Cluster: 3}, at: Moment{Revision: 18}, spans: two, asks: "has not inherited revision 18",
		},
		"a revision that only its snapshots can have": {
			member: StoredMember{Cluster: 3}, at: Moment{Revision: 3e9 - 1}, spans: two, want: 3,
		},
		"its own time":        {member: StoredMember{Cluster: 3}, at: Moment{Time: minute(150)}, spans: two, want: 3},
		"a parent's time":     {member: StoredMember{Cluster: 7}, at: Moment{Time: minute(150)}, spans: generations, want: 3},
		"a time between both": {member: StoredMember{Cluster: 3}, at: Moment{Time: minute(110)}, spans: two, asks: gap},
		"undo to a sibling's time": {
			member: StoredMember{Cluster: 6, Running: true}, at: Moment{Time: minute(150)}, spans: siblings, asks: gap,
		},
	} {
		for _, spans := range append(withWrongClocks(c.spans, c.at), c.spans) {
			chosen, err := restoreOf(SourceRequest{Member: c.member, At: c.at}, spans...).chooseBackup(t.Context())
			asks := errors.Is(err, ErrWhichBackup) && strings.Contains(err.Error(), c.asks)
			if c.asks != "" && !asks || c.asks == "" && (err != nil || chosen.cluster != c.want) {
				t.Errorf("%s, of %v: %+v, %v", name, spans, chosen, err)
			}
		}
	}
}

// withWrongClocks returns copies of the spans in which one cluster's clock is weeks ahead or behind.
// It returns none for a request that asks for a time.
func withWrongClocks(spans []span, at Moment) (all [][]span) {
	if !at.Time.IsZero() {
		return nil
	}
	for i := range spans {
		for _, minutes := range []int{-30000, 30000} {
			shifted := slices.Clone(spans)
			shifted[i].first += minutes
			shifted[i].last += minutes
			all = append(all, shifted)
		}
	}
	return all
}

func TestChoose_NeedsNoIdentityOfAnAncestor(t *testing.T) {
	for ancestor, asks := range map[uint64]bool{1: false, 2: true} {
		r := restoreOf(SourceRequest{Member: StoredMember{Cluster: 3}},
			span{1, 10, 0, 100, nil}, span{3, 3e9, 120, 200, state.Lineage{ancestor: 15}})
		newest := highestRevision(r.historyOf(&candidate{cluster: 1}).backups)
		newest.ledger = unreadableLedger(newest.name, fs.ErrPermission)
		_, err := r.chooseBackup(t.Context())
		if errors.Is(err, ErrWhichBackup) != asks || asks && !strings.Contains(err.Error(), "B; cannot be read") {
			t.Errorf("with the ancestor %d: %v", ancestor, err)
		}
	}
}

func TestChoose_ListsTheLatestHistoryFirst(t *testing.T) {
	spans := []span{{1, 10, 0, 100, nil}, {2, 2e9, 50, 60, state.Lineage{1: 15}}}
	_, err := restoreOf(SourceRequest{}, spans...).chooseBackup(t.Context())
	lines := strings.Split(fmt.Sprint(err), "\n")
	if len(lines) != 3 || !strings.Contains(lines[1], "revision 20 of") ||
		!strings.HasSuffix(lines[2], "continues revision 15 of cluster 0000000000000001") {
		t.Error(err)
	}
}

// The newest snapshot of the history has compacted the moment.
func TestChoose_ListsTheBackupThatHasTheMoment(t *testing.T) {
	dir := t.TempDir()
	saveHistory(t, dir, 2, 10, true)
	saveHistory(t, dir, 14, 20, true)
	saveLedger(t, dir, 8, 3, nil)
	for _, at := range []Moment{{Revision: 6}, {Time: timeOf(6)}} {
		_, err := write(t, SourceRequest{Name: dir, At: at})
		_, list, _ := strings.Cut(fmt.Sprint(err), "\n  ")
		name, _, _ := strings.Cut(list, ":")
		w, err := write(t, SourceRequest{Name: filepath.Join(dir, name), At: at})
		if err != nil || w.Revision != 6 || w.ledger != "20" {
			t.Errorf("%s at %v: %+v with ledger %s, %v", name, at, w.Source, w.ledger, err)
		}
	}
}

func TestChoose_NamesTheWritesThatItPassesOver(t *testing.T) {
	for name, c := range map[string]struct {
		ancestors state.Lineage
		warns     bool
	}{
		"a parent with later writes":   {state.Lineage{1: 15}, true},
		"a parent that was taken over": {state.Lineage{1: 20}, false},
	} {
		r := restoreOf(SourceRequest{Member: StoredMember{Cluster: 2}}, span{1, 10, 0, 100, nil}, span{2, 2e9, 50, 60, c.ancestors})
		_, err := r.chooseBackup(t.Context())
		if err != nil || strings.Contains(fmt.Sprint(r.warnings), "cleat-0000000000000001-") != c.warns {
			t.Errorf("%s: %q, %v", name, r.warnings, err)
		}
	}
}
