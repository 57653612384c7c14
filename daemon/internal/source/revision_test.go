// SPDX-License-Identifier: Apache-2.0

package source

import (
	"testing"
	"time"

	"github.com/cleatd/cleat/daemon/internal/chain"
)

func TestStartRevision_DailyRestoresKeep14Digits(t *testing.T) {
	ends := []Moment{{Revision: 5, Time: minute(0)}}
	for day := 1; day <= 1000; day++ {
		now, last := minute(day*24*60), ends[len(ends)-1]
		first := revisionAbove(ends, last.Revision, now)
		if first < last.Revision+minStep || first >= 1e14 {
			t.Fatalf("restore %d starts at %d, after %d", day, first, last.Revision)
		}
		ends = append(ends, Moment{Revision: first + 1e6, Time: now.Add(23 * time.Hour)})
	}
}

func TestStartRevision_ExceedsARestoredClusterWithoutBackups(t *testing.T) {
	ends := []Moment{{Revision: 5, Time: minute(0)}}
	drill := Moment{Revision: revisionAbove(ends, 0, minute(1)), Time: minute(2000)}
	reached := revisionAbove(ends, 0, minute(2000)) + 60*(stepPerSecond-1)
	for name, first := range map[string]int64{
		"a minute later":         revisionAbove(ends, 0, minute(2001)),
		"after a drill's backup": revisionAbove(append(ends, drill), 0, minute(2001)),
		"with a clock in 1970":   revisionAbove(ends, reached, time.Unix(0, 0)),
	} {
		if first <= reached {
			t.Errorf("%s: %d, but clients have seen %d", name, first, reached)
		}
	}
}

func TestStartRevision_RisesWithTheTimeForFilesOfAnyAge(t *testing.T) {
	r := &restore{Request: Request{At: Moment{Revision: 2}}}
	older := r.startRevision(&candidate{end: Moment{Revision: 2, Time: minute(0)}}, minute(100))
	if newer := r.startRevision(&candidate{end: Moment{Revision: 3, Time: minute(90)}}, minute(101)); newer <= older {
		t.Errorf("a newer file starts at %d, after %d", newer, older)
	}
}

func TestStartRevision_WrongClocks(t *testing.T) {
	clocks := [][2]time.Time{
		{time.Unix(0, 0), minute(0)},
		{{}, minute(0)},
		{minute(0), time.Unix(0, 0)},
		{minute(0), minute(0).AddDate(500, 0, 0)},
	}
	for _, times := range clocks {
		first := revisionAbove([]Moment{{Revision: 5, Time: times[0]}}, 0, times[1])
		if first < 5+minStep || first >= 1e14 {
			t.Errorf("a backup of %v at %v: %d", times[0], times[1], first)
		}
	}
}

// A restored cluster has saved a snapshot, but no base yet. Its clients may have seen later revisions.
func TestStartRevision_RisesForASnapshotBesideAnotherHistorysChain(t *testing.T) {
	r := restoreOf(Request{}, span{2, 2e9, 50, 110, nil})
	r.chosenHistory = r.backups
	snapshot := highestRevision(r.chosenHistory)
	if start := r.startRevision(snapshot, minute(120)); start != 0 {
		t.Errorf("a directory of snapshots starts at %d", start)
	}
	r.backups = append(r.backups, &candidate{cluster: 1, chain: new(chain.Chain), end: Moment{Revision: 2}})
	if start := r.startRevision(snapshot, minute(120)); start < snapshot.end.Revision+minStep {
		t.Errorf("a directory with a chain starts at %d", start)
	}
}
