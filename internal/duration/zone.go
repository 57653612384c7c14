// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

var (
	// withZone matches a text in upper case that has a zone after its time of day. The groups are
	// the text before the zone, the zone, and a year after it.
	withZone = regexp.MustCompile(`^(.*(?::\d\d|T\d{6})(?:[.,]\d+)?(?: ?[AP]M| \d{4})?) ?` +
		`(Z|[A-Z]{3,4}|(?:UTC|GMT)?[+-][\d:]+)( \d{4})?$`)
	// In zoneOffset, GMT+2 is east of Greenwich, as for date -d.
	zoneOffset = regexp.MustCompile(`^(?:UTC|GMT)?([+-])(0?\d|1[0-4])(?::?([0-5]\d))?$`)
)

// cutZone separates the zone from the rest of a time, because the layouts of package time would
// misread it: they take GMT+2 and every unknown abbreviation for UTC.
func cutZone(text string) (rest, zone string) {
	if found := withZone.FindStringSubmatch(text); found != nil {
		return found[1] + found[3], found[2]
	}
	return text, ""
}

// parseZone returns now's zone for an empty text. It knows only the abbreviations of UTC and of
// now's zone, because others are ambiguous: IST and CST each name several zones.
func parseZone(text string, now time.Time) (*time.Location, error) {
	if found := zoneOffset.FindStringSubmatch(text); found != nil {
		hours, _ := strconv.Atoi(found[1] + found[2])         // the pattern allows only numbers
		minutes, _ := strconv.Atoi(found[1] + "0" + found[3]) // they may be missing
		return time.FixedZone("", hours*3600+minutes*60), nil
	}
	if text == "Z" {
		return time.UTC, nil
	}
	if err := checkTZ(now.Location()); err != nil {
		return nil, err
	}
	switch text {
	case "":
		return now.Location(), nil
	case "UTC", "GMT":
		return time.UTC, nil
	}
	for months := range 13 {
		if name, offset := now.AddDate(0, -months, 0).Zone(); strings.EqualFold(name, text) {
			return time.FixedZone(name, offset), nil
		}
	}
	return nil, fmt.Errorf("has the zone %s, which is not this machine's: set TZ, or use an offset such as +02:00", text)
}

// utcNames are the values of TZ that mean UTC on a machine without zone files.
var utcNames = []string{"", "UTC", "UTC0", "GMT", "GMT0", "Etc/UTC", "Etc/GMT", "/etc/localtime"}

// checkTZ fails if zone is the local one, and package time has silently replaced it by UTC. That
// happens if TZ is misspelled or is a POSIX rule. Even "GMT" in a time is then ambiguous, because
// date prints it under TZ=GMT+2.
func checkTZ(zone *time.Location) error {
	tz := os.Getenv("TZ")
	if zone != time.Local || zone.String() != "UTC" || slices.Contains(utcNames, strings.TrimPrefix(tz, ":")) {
		return nil
	}
	return fmt.Errorf("depends on TZ=%q, which is no zone that is installed here: "+
		"set TZ to one such as Europe/Berlin, or use a time with an offset", tz)
}
