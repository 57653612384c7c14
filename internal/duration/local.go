// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"fmt"
	"os"
	"time"
)

// zoneFromTZ returns the zone of a TZ that package time has silently replaced by UTC.
// Otherwise it returns nil.
func zoneFromTZ() (*time.Location, error) {
	tz := os.Getenv("TZ")
	if tz == "" || tz == "UTC" || time.Local.String() != "UTC" {
		return nil, nil
	}
	return ParseTZ(tz)
}

// ApplyTZ makes the process read and print times in the zone of a POSIX rule, as date does.
func ApplyTZ() {
	if zone, _ := zoneFromTZ(); zone != nil && zone != time.UTC { // ParseTime reports the error where it matters
		time.Local = zone
	}
}

// ParseTime reads a time that a person has typed. If now is local and TZ is invalid, it refuses
// one that depends on the zone.
func ParseTime(text string, now time.Time) (time.Time, error) {
	when, err := ParseMoment(text, now)
	if _, invalid := zoneFromTZ(); err == nil && invalid != nil && now.Location() == time.Local {
		if elsewhere, _ := ParseMoment(text, now.In(time.FixedZone("", 3600))); !elsewhere.Equal(when) {
			return time.Time{}, fmt.Errorf("%w: fix it, or use a time with an offset", invalid)
		}
	}
	return when, err
}
