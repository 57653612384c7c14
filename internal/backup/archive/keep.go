// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Keep is a retention policy. It keeps the newest backup in each of the last Hourly hours that have
// a backup, and the same applies to days and weeks. One backup may count for all three.
//
// The policy counts periods that have a backup, and never compares a backup's time with the present.
// So neither a long outage nor a clock that jumps years ahead makes all backups too old at once.
type Keep struct{ Hourly, Daily, Weekly int }

// maxKeep is the highest count that ParseKeep accepts.
const maxKeep = 10_000

// ParseKeep reads a text such as "24 hourly, 7 daily, 4 weekly".
func ParseKeep(text string) (k Keep, err error) {
	wrong := fmt.Errorf("%q is not a list such as \"24 hourly, 7 daily, 4 weekly\"", text)
	unset := map[string]*int{"hourly": &k.Hourly, "daily": &k.Daily, "weekly": &k.Weekly}
	for part := range strings.SplitSeq(text, ",") {
		words := strings.Fields(part)
		if len(words) != 2 {
			return Keep{}, wrong
		}
		number, period := words[0], words[1]
		count := unset[period]
		if count == nil { // the period is unknown, or was named before
			return Keep{}, wrong
		}
		n, err := strconv.Atoi(number)
		if err != nil || n < 1 || n > maxKeep {
			return Keep{}, wrong
		}
		*count = n
		delete(unset, period)
	}
	return k, nil
}

// Surplus returns the backups that the policy does not keep. The argument is sorted, the oldest
// first. Whatever the policy says, the last one stays, and so does the one with the highest
// revision; they differ only if the caller has sorted by time. Manual backups stay, and do not count.
//
// Surplus does not tell whether it is safe to delete a backup. [PruneAfter] does.
func (k Keep) Surplus(all []Backup) []Backup {
	scheduled := filter(all, func(b Backup) bool { return !b.Manual })
	if len(scheduled) == 0 {
		return nil
	}
	kept := slices.Concat(
		[]Backup{scheduled[len(scheduled)-1], lastOfHighestRevision(scheduled)},
		newestOfPeriods(scheduled, k.Hourly, hourOf),
		newestOfPeriods(scheduled, k.Daily, dayOf),
		newestOfPeriods(scheduled, k.Weekly, weekOf),
	)
	isKept := map[string]bool{}
	for _, b := range kept {
		isKept[b.Name()] = true
	}
	return filter(scheduled, func(b Backup) bool { return !isKept[b.Name()] })
}

// lastOfHighestRevision needs at least one backup.
func lastOfHighestRevision(sorted []Backup) Backup {
	highest := sorted[0]
	for _, b := range sorted {
		if b.Revision >= highest.Revision {
			highest = b
		}
	}
	return highest
}

// newestOfPeriods walks from the newest backup to the oldest, and returns the first one that it
// meets in each period, until it has count of them.
func newestOfPeriods(sorted []Backup, count int, periodOf func(time.Time) string) (newest []Backup) {
	seen := map[string]bool{}
	for _, b := range slices.Backward(sorted) {
		if len(newest) >= count {
			break
		}
		period := periodOf(b.Time)
		if !seen[period] {
			seen[period] = true
			newest = append(newest, b)
		}
	}
	return newest
}

func hourOf(t time.Time) string { return t.Format("2006-01-02 15") }

func dayOf(t time.Time) string { return t.Format(time.DateOnly) }

func weekOf(t time.Time) string {
	year, week := t.ISOWeek()
	return fmt.Sprint(year, " ", week)
}

// filter returns a new list with the backups for which include is true.
func filter(all []Backup, include func(Backup) bool) (included []Backup) {
	for _, b := range all {
		if include(b) {
			included = append(included, b)
		}
	}
	return included
}
