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

	"github.com/cleatd/cleat/internal/backup/backupname"
)

// layouts are the forms of a date and time without its zone. CLOCK stands for each of clocks.
var layouts = []string{
	"2006-01-02",
	"2006-01-02 CLOCK",
	"2006-01-02TCLOCK",
	"20060102T150405",             // ISO 8601's basic format, as in the names of backups
	"Mon 2006-01-02 CLOCK",        // systemctl
	"Mon Jan 2 CLOCK 2006",        // date, git log
	"Mon 2 Jan CLOCK 2006",        // date in en_GB
	"Mon 2 Jan 2006 CLOCK",        // date in en_US
	"Monday 2 January 2006 CLOCK", // date in en_IN
	"Mon, 2 Jan 2006 CLOCK",       // date -R
	"2006 Jan 2 CLOCK",            // journalctl, after parseWithoutYear has added the year
}

var clocks = []string{"15:04", "15:04:05", "3:04 PM", "3:04:05 PM", "3:04PM", "3:04:05PM"}

var (
	agoSuffix = regexp.MustCompile(`(?i) ago$`)
	unixTime  = regexp.MustCompile(`^@(-?\d{1,12})(\.\d+)?$|^(\d{10})(\.\d{6})$`) // also journalctl -o short-unix
	// systemctlStatus matches a time with the remark that systemctl status adds.
	systemctlStatus = regexp.MustCompile(`^([A-Z]{3} \d{4}-.*); .* AGO$`)
	// errSyntax is replaced by a message with examples.
	errSyntax = errors.New("not a time")
)

// ParseTime reads a time in the past, as people write it and as date, systemctl,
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
func ParseTime(text string, now time.Time) (time.Time, error) {
	text = strings.TrimSpace(text)
	when, err := parseTime(text, now)
	when = when.In(now.Location())
	switch {
	case errors.Is(err, errSyntax), err == nil && (when.Year() < 1 || when.Year() > 9999):
		return time.Time{}, fmt.Errorf(
			"%q is not a time: use one such as 10 minutes ago, 14:00, yesterday 14:00, %s or %s",
			text, now.Format("2006-01-02T15:04"), now.UTC().Format(time.RFC3339))
	case err != nil:
		return time.Time{}, fmt.Errorf("%q %w", text, err)
	}
	return when, nil
}

// FormatMoment prints a time to the second, so that ParseTime reads it back in the same zone. It adds
// the offset only in the hour that the clock shows twice, or if the local zone is not that of TZ.
func FormatMoment(t time.Time) string {
	text := t.Format(time.DateTime)
	if wall, _ := parseWall(text); len(instants(wall, t.Location())) > 1 || checkTZ(t.Location()) != nil {
		return text + t.Format(" -0700")
	}
	return text
}

func parseTime(text string, now time.Time) (time.Time, error) {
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
		return backup.Time, nil
	}
	text = strings.ToUpper(strings.Join(strings.Fields(text), " "))
	text, zoneText := cutZone(systemctlStatus.ReplaceAllString(text, "$1"))
	zone, err := parseZone(zoneText, now)
	if err != nil {
		return time.Time{}, err
	}
	return resolve(text, now.In(zone))
}

// resolve returns the instant at which the clock of now's zone showed a text that has no zone.
func resolve(text string, now time.Time) (time.Time, error) {
	today := now.Format(time.DateOnly)
	yesterday := time.Date(now.Year(), now.Month(), now.Day()-1, 0, 0, 0, 0, time.UTC).Format(time.DateOnly)
	if wall, ok := parseWall(today + " " + text); ok {
		return lastOccurrence(wall, now), nil
	}
	wall, ok := parseWall(strings.NewReplacer("TODAY", today, "YESTERDAY", yesterday).Replace(text))
	if !ok {
		wall, ok = parseWithoutYear(text, now)
	}
	if !ok {
		return time.Time{}, errSyntax
	}
	switch all := instants(wall, now.Location()); {
	case len(all) == 0:
		return time.Time{}, errors.New("was skipped when the clocks went forward: use an earlier or a later time")
	case len(all) > 1 && !all[1].After(now):
		return time.Time{}, fmt.Errorf("occurred twice, because the clocks went back: use %s or %s",
			all[0].Format(time.RFC3339), all[1].Format(time.RFC3339))
	default:
		return all[0], nil
	}
}

// parseWall returns the date and the time of day in a text, as a time in UTC. Unlike
// time.ParseInLocation, this does not choose silently among the meanings of an ambiguous time.
func parseWall(text string) (time.Time, bool) {
	for _, layout := range layouts {
		for _, clock := range clocks {
			if wall, err := time.Parse(strings.Replace(layout, "CLOCK", clock, 1), text); err == nil {
				return wall, true
			}
		}
	}
	return time.Time{}, false
}

// parseWithoutYear takes the current year, or the previous one if the time would be in the future.
func parseWithoutYear(text string, now time.Time) (time.Time, bool) {
	wall, ok := parseWall(fmt.Sprint(now.Year(), " ", text))
	if all := instants(wall, now.Location()); !ok || len(all) > 0 && all[0].After(now) {
		return parseWall(fmt.Sprint(now.Year()-1, " ", text))
	}
	return wall, true
}

// lastOccurrence returns the latest instant up to now at which the clock showed the time of day of wall.
func lastOccurrence(wall, now time.Time) time.Time {
	for ; ; wall = wall.AddDate(0, 0, -1) {
		if past := slices.DeleteFunc(instants(wall, now.Location()), now.Before); len(past) > 0 {
			return past[len(past)-1]
		}
	}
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
