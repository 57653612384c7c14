// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cleatd/cleat/internal/backupname"
)

// errSyntax is replaced by a message with examples.
var errSyntax = errors.New("not a time")

// ParseMoment reads a time in the past, as people write it and as date, systemctl,
// journalctl and git print it:
//
//	10 minutes ago, 10m, -10m   before now
//	14:00, 14:00:30             the last time that the clock showed this
//	today, yesterday 14:00      from midnight on
//	2026-05-01, 2026-05-01 14:00 GMT+2, 2026-05-01T14:00:30Z, @1777644030
//	May  1 14:00:30, Fri May 1 02:00:30 PM UTC 2026, 20260501T140030Z
//
// A time without a zone is in that of now. With a date, it is refused if the clock skipped
// it or has shown it twice. Only an explicit day can be in the future.
func ParseMoment(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	when, err := parseMoment(text, now)
	when = when.In(now.Location())
	switch {
	case errors.Is(err, errSyntax), err == nil && (when.Year() < 1 || when.Year() > 9999):
		return time.Time{}, fmt.Errorf("%q is not a time: use one such as 10 minutes ago, 14:00, yesterday 14:00, %s or %s",
			text, now.Format("2006-01-02T15:04"), now.UTC().Format(time.RFC3339))
	case err != nil:
		return time.Time{}, fmt.Errorf("%q %w", text, err)
	}
	return when, nil
}

// FormatMoment prints a time to the second, so that ParseMoment reads it back in the same
// zone. It adds the offset only in the hour that the clock shows twice.
func FormatMoment(t time.Time) string {
	if wall, err := time.Parse(time.DateTime, t.Format(time.DateTime)); err == nil && len(instants(wall, t.Location())) > 1 {
		return t.Format(time.DateTime + " -0700")
	}
	return t.Format(time.DateTime)
}

var (
	agoSuffix = regexp.MustCompile(`(?i) ago$`)
	unixTime  = regexp.MustCompile(`^@(-?\d{1,12})(\.\d+)?$|^(\d{10})(\.\d{6})$`)            // the second is journalctl's short-unix
	basicTime = regexp.MustCompile(`^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)(Z|[+-]\d{4})?$`) // ISO 8601's basic format
	// remark follows the time in systemctl status and in JavaScript's dates.
	remark    = regexp.MustCompile(`;( .* ago)?$| \(([A-Za-z ]+)\)$`)
	hasYear   = regexp.MustCompile(`\d{4}`)
	isoDay    = regexp.MustCompile(`(\d{4}-\d\d-\d\d)(?:[Tt]|([Zz+]))`)
	clockTime = regexp.MustCompile(`(?i)(?:^|\s)(\d\d?:\d\d(?::\d\d(?:[.,]\d+)?)?)(?:[\s\p{Zs}]*([ap]m)\b)?`)
)

func parseMoment(text string, now time.Time) (time.Time, error) {
	if strings.EqualFold(text, "now") {
		return now, nil
	}
	if ago, err := Parse(agoSuffix.ReplaceAllString(text, "")); err == nil && text[0] != '+' {
		return now.Add(-ago.Abs()), nil
	}
	if found := unixTime.FindStringSubmatch(text); found != nil {
		seconds, _ := strconv.ParseInt(found[1]+found[3], 10, 64) // the pattern allows only numbers
		fraction, _ := time.ParseDuration("0" + found[2] + found[4] + "s")
		return time.Unix(seconds, int64(fraction)), nil
	}
	if backup, ok := backupname.Parse(text); ok {
		text = backup.Time.Format(time.RFC3339)
	}
	text = basicTime.ReplaceAllString(text, "$1-$2-$3 $4:$5:$6$7")
	w, ok := splitWithRemark(isoDay.ReplaceAllString(text, "$1 $2"))
	if !ok {
		return time.Time{}, errSyntax
	}
	return w.resolve(now)
}

// writtenTime is a text taken apart. Each part may be missing.
type writtenTime struct {
	day, weekday string
	clock        time.Duration // since midnight
	hasClock     bool
	zone         writtenZone
}

// splitWithRemark ignores a remark only if the rest leaves no doubt. Otherwise the remark
// may be the day or the zone, and must be read or refused.
func splitWithRemark(text string) (writtenTime, bool) {
	found := remark.FindStringSubmatch(text)
	if found == nil {
		return split(text)
	}
	rest, ago, words := strings.TrimSuffix(text, found[0]), found[1], found[2]
	if w, ok := split(rest); ok && hasYear.MatchString(w.day) && (words == "" || w.zone != writtenZone{}) {
		return w, true
	}
	return split(rest + ago + " " + words)
}

// split takes the parts in any order: each program has its own.
func split(text string) (w writtenTime, ok bool) {
	if found := clockTime.FindStringSubmatch(text); found != nil {
		before, after, _ := strings.Cut(text, found[0])
		w.clock, w.hasClock = parseClock(found[1], found[2])
		if !w.hasClock || after != "" && after[0] >= '0' && after[0] <= ':' {
			return w, false
		}
		text = before + " " + after
	}
	var day []string
	for word := range strings.FieldsSeq(strings.ReplaceAll(text, ",", " ")) {
		switch {
		case w.weekday == "" && parses(word, "Mon", "Monday"):
			w.weekday = word
		case parses(word, "Jan", "January"), strings.EqualFold(word, "today"), strings.EqualFold(word, "yesterday"), !w.zone.add(word):
			day = append(day, word)
		}
	}
	w.day = strings.ToLower(strings.Join(day, " "))
	return w, w.day != "" || w.hasClock && w.weekday == ""
}

func parseClock(digits, half string) (time.Duration, bool) {
	layouts := []string{"15:04", time.TimeOnly}
	if half != "" {
		layouts = []string{"3:04PM", "3:04:05PM"}
	}
	clock, ok := parseAny(digits+strings.ToUpper(half), layouts...)
	return clock.Sub(time.Date(0, 1, 1, 0, 0, 0, 0, time.UTC)), ok
}

func parseAny(text string, layouts ...string) (time.Time, bool) {
	for _, layout := range layouts {
		if parsed, err := time.Parse(layout, text); err == nil {
			return parsed, true
		}
	}
	return time.Time{}, false
}

func parses(text string, layouts ...string) bool {
	_, ok := parseAny(text, layouts...)
	return ok
}

// days returns the days that the text may mean, as midnight in UTC, the latest first.
func (w writtenTime) days(now time.Time) []time.Time {
	today := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, time.UTC)
	switch w.day {
	case "":
		return []time.Time{today, today.AddDate(0, 0, -1), today.AddDate(0, 0, -2)}
	case "today":
		return []time.Time{today}
	case "yesterday":
		return []time.Time{today.AddDate(0, 0, -1)}
	}
	if day, ok := parseAny(w.day, time.DateOnly, "2006/01/02", "Jan 2 2006", "2 Jan 2006", "January 2 2006", "2 January 2006"); ok {
		return []time.Time{day}
	}
	var days []time.Time
	for year := now.Year(); year >= now.Year()-1 && w.hasClock; year-- {
		if day, ok := parseAny(fmt.Sprint(w.day, " ", year), "Jan 2 2006", "2 Jan 2006", "January 2 2006", "2 January 2006"); ok {
			days = append(days, day)
		}
	}
	return days
}

// resolve returns the latest meaning that is in the past, or else the last one.
func (w writtenTime) resolve(now time.Time) (time.Time, error) {
	zone, err := w.zone.location(now)
	if err != nil {
		zone = now.Location()
	}
	days := w.days(now.In(zone))
	if len(days) > 0 && err != nil {
		return time.Time{}, err
	}
	for i, day := range days {
		wall := day.Add(w.clock)
		all := instants(wall, zone)
		past := slices.DeleteFunc(slices.Clone(all), now.Before)
		switch {
		case len(past) == 0 && i+1 < len(days) && (len(all) > 0 || w.day == "" || wall.After(now)):
			continue
		case w.weekday != "" && !strings.EqualFold(w.weekday[:3], day.Format("Mon")):
			return time.Time{}, fmt.Errorf("has the wrong weekday, as %s is a %s: use a time without it", day.Format(time.DateOnly), day.Weekday())
		case len(all) == 0 && !w.hasClock: // the day began after midnight
			_, end := wall.AddDate(0, 0, -1).In(zone).ZoneBounds()
			return end, nil
		case len(all) == 0:
			return time.Time{}, errors.New("was skipped when the clocks went forward: use an earlier or a later time")
		case len(past) > 1 && w.day == "":
			return past[1], nil
		case len(past) > 1 && w.hasClock:
			return time.Time{}, fmt.Errorf("occurred twice, because the clocks went back: use %s or %s", past[0].Format(time.RFC3339), past[1].Format(time.RFC3339))
		}
		return all[0], nil
	}
	return time.Time{}, errSyntax
}

// instants returns in order when the clocks of a zone show wall, which is given in UTC.
// Around a change of the offset that is never, or twice.
func instants(wall time.Time, zone *time.Location) (all []time.Time) {
	for _, days := range []int{-1, 1} {
		_, offset := wall.AddDate(0, 0, days).In(zone).Zone()
		when := wall.Add(-time.Duration(offset) * time.Second).In(zone)
		if _, actual := when.Zone(); actual == offset && !slices.ContainsFunc(all, when.Equal) {
			all = append(all, when)
		}
	}
	return all
}
