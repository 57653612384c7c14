// SPDX-License-Identifier: Apache-2.0

package source

import (
	"testing"
	"time"
)

func TestFirstRevision_DailyRestoresKeep14Digits(t *testing.T) {
	ends := []Moment{{Revision: 5, Time: minute(0)}}
	for day := 1; day <= 1000; day++ {
		now, last := minute(day*24*60), ends[len(ends)-1]
		first := firstRevision(ends, last.Revision, now)
		if first < last.Revision+minStep || first >= 1e14 {
			t.Fatalf("restore %d starts at %d, after %d", day, first, last.Revision)
		}
		ends = append(ends, Moment{Revision: first + 1e6, Time: now.Add(23 * time.Hour)})
	}
}

func TestFirstRevision_ExceedsARestoredClusterWithoutBackups(t *testing.T) {
	ends := []Moment{{Revision: 5, Time: minute(0)}}
	drill := Moment{Revision: firstRevision(ends, 0, minute(1)), Time: minute(2000)}
	reached := firstRevision(ends, 0, minute(2000)) + 60*(stepPerSecond-1)
	for name, first := range map[string]int64{
		"a minute later":         firstRevision(ends, 0, minute(2001)),
		"after a drill's backup": firstRevision(append(ends, drill), 0, minute(2001)),
		"with a clock in 1970":   firstRevision(ends, reached, time.Unix(0, 0)),
	} {
		if first <= reached {
			t.Errorf("%s: %d, but clients have seen %d", name, first, reached)
		}
	}
}

func TestRaise_RisesWithTheTimeForFilesOfAnyAge(t *testing.T) {
	p := &place{Request: Request{At: Moment{Revision: 2}}}
	older := p.raise(&candidate{end: Moment{Revision: 2, Time: minute(0)}}, minute(100))
	if newer := p.raise(&candidate{end: Moment{Revision: 3, Time: minute(90)}}, minute(101)); newer <= older {
		t.Errorf("a newer file starts at %d, after %d", newer, older)
	}
}

func TestFirstRevision_WrongClocks(t *testing.T) {
	for _, times := range [][2]time.Time{{time.Unix(0, 0), minute(0)}, {{}, minute(0)}, {minute(0), time.Unix(0, 0)}, {minute(0), minute(0).AddDate(500, 0, 0)}} {
		if first := firstRevision([]Moment{{Revision: 5, Time: times[0]}}, 0, times[1]); first < 5+minStep || first >= 1e14 {
			t.Errorf("a backup of %v at %v: %d", times[0], times[1], first)
		}
	}
}
