// SPDX-License-Identifier: Apache-2.0

package duration

import (
	"encoding/binary"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// writtenZone is the zone in a text. If it has both parts, as in "+0200 CEST", the offset counts.
type writtenZone struct {
	name   string
	offset *time.Location
}

var (
	// In zoneOffset, GMT+2 is east of Greenwich, as for date -d and unlike in TZ.
	zoneOffset = regexp.MustCompile(`^(?i:UTC|GMT)?([+-])(0?\d|1[0-4])(?::?([0-5]\d))?$`)
	zoneName   = regexp.MustCompile(`^(?:[Zz]|(?i:UTC|GMT)|[A-Z][A-Za-z][A-Z]{1,3})$`)
)

// add reports whether a word is part of a zone.
func (z *writtenZone) add(word string) bool {
	if z.name == "" && zoneName.MatchString(word) {
		z.name = word
		return true
	}
	found := zoneOffset.FindStringSubmatch(word)
	if found == nil {
		return false
	}
	hours, _ := strconv.Atoi(found[2])   // the pattern allows only numbers
	minutes, _ := strconv.Atoi(found[3]) // zero if missing
	seconds := hours*3600 + minutes*60
	if found[1] == "-" {
		seconds = -seconds
	}
	switch {
	case z.offset != nil: // some zones have their offset as their name
		_, known := time.Time{}.In(z.offset).Zone()
		return known == seconds
	case z.name != "" && !isUTC(z.name): // CET +1 may mean either
		return false
	}
	z.offset = time.FixedZone("", seconds)
	return true
}

func isUTC(name string) bool {
	return slices.Contains([]string{"Z", "UTC", "GMT"}, strings.ToUpper(name))
}

// location knows only the abbreviations of UTC and of now's zone: IST and CST each name
// several zones.
func (z writtenZone) location(now time.Time) (*time.Location, error) {
	switch {
	case z.offset != nil:
		return z.offset, nil
	case z.name == "":
		return now.Location(), nil
	}
	for months := range 13 {
		switch name, offset := now.AddDate(0, -months, 0).Zone(); {
		case isUTC(z.name) && strings.EqualFold(name, z.name) && offset != 0: // date prints GMT under TZ=GMT+2
			return nil, fmt.Errorf("has the zone %s, which TZ also uses for %s: use an offset instead, such as that or +00:00",
				z.name, now.AddDate(0, -months, 0).Format("-07:00"))
		case name == z.name:
			return time.FixedZone(name, offset), nil
		}
	}
	if isUTC(z.name) {
		return time.UTC, nil
	}
	return nil, fmt.Errorf("has the zone %s, which is not this machine's: set TZ, or use an offset such as +02:00", z.name)
}

// ParseTZ reads a value of the variable TZ that names no zone file, such as
// CET-1CEST,M3.5.0,M10.5.0/3. Package time takes all those for UTC.
func ParseTZ(tz string) (*time.Location, error) {
	if name := strings.TrimPrefix(tz, ":"); name == "" || name == "/etc/localtime" || isUTC(strings.TrimPrefix(name, "Etc/")) {
		return time.UTC, nil
	}
	// Package time does read such a rule at the end of a zone file (RFC 9636). This one has
	// no transitions and one unnamed zone, which applies if the rule is invalid.
	block := append([]byte("TZif2"), make([]byte, 15+4*4)...)
	block = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(block, 1), 1)
	block = append(block, make([]byte, 6+1)...)
	zone, err := time.LoadLocationFromTZData(tz, slices.Concat(block, block, []byte("\n"+tz+"\n")))
	if err == nil && posixName.MatchString(tz) {
		if name, _ := time.Unix(0, 0).In(zone).Zone(); name != "" {
			return zone, nil
		}
	}
	return nil, fmt.Errorf("TZ=%q is neither a POSIX rule nor a zone that is installed here", tz)
}

// posixName keeps package time from reading the missing file Etc/GMT+2 as a rule.
var posixName = regexp.MustCompile(`^(?:[A-Za-z]{3,}[-+0-9]|<)`)
