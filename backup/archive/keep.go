// SPDX-License-Identifier: Apache-2.0

package archive

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Keep says how many backups stay: the newest one of each of the last so many hours, days
// and weeks that have any.
type Keep struct{ Hourly, Daily, Weekly int }

// ParseKeep reads a text such as "24 hourly, 7 daily, 4 weekly".
func ParseKeep(text string) (k Keep, err error) {
	wrong := fmt.Errorf("%q is not a list such as \"24 hourly, 7 daily, 4 weekly\"", text)
	counts := map[string]*int{"hourly": &k.Hourly, "daily": &k.Daily, "weekly": &k.Weekly}
	for part := range strings.SplitSeq(text, ",") {
		words := strings.Fields(part)
		if len(words) != 2 || counts[words[1]] == nil {
			return Keep{}, wrong
		}
		n, err := strconv.Atoi(words[0])
		if err != nil || n < 1 || n > 10_000 {
			return Keep{}, wrong
		}
		*counts[words[1]] = n
		delete(counts, words[1]) // a second one is a mistake
	}
	return k, nil
}

// Surplus returns the backups that need not be kept. The argument is sorted, the oldest
// first. The last one always stays, and so does the one with the highest revision. Manual
// backups stay, and do not count.
func (k Keep) Surplus(all []Backup) []Backup {
	all = slices.DeleteFunc(slices.Clone(all), func(b Backup) bool { return b.Manual })
	stays := map[string]bool{}
	if len(all) > 0 {
		highest := all[0]
		for _, b := range all {
			if b.Revision >= highest.Revision {
				highest = b
			}
		}
		stays[all[len(all)-1].Name()], stays[highest.Name()] = true, true
	}
	for _, class := range []struct {
		count  int
		period func(time.Time) string
	}{
		{k.Hourly, func(t time.Time) string { return t.Format("2006-01-02 15") }},
		{k.Daily, func(t time.Time) string { return t.Format(time.DateOnly) }},
		{k.Weekly, func(t time.Time) string { year, week := t.ISOWeek(); return fmt.Sprint(year, " ", week) }},
	} {
		seen := map[string]bool{}
		for i := len(all) - 1; i >= 0 && len(seen) < class.count; i-- {
			if period := class.period(all[i].Time); !seen[period] {
				seen[period] = true
				stays[all[i].Name()] = true
			}
		}
	}
	var surplus []Backup
	for _, b := range all {
		if !stays[b.Name()] {
			surplus = append(surplus, b)
		}
	}
	return surplus
}
