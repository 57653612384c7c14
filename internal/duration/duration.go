// SPDX-License-Identifier: Apache-2.0

// Package duration reads the durations and times that people write in settings, flags
// and arguments.
package duration

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var part = regexp.MustCompile(`([0-9.]+)\s*([A-Za-zµμ]+)\s*`)

// units are those that Go's syntax lacks or spells in another way.
var units = map[string]string{
	"sec": "s", "secs": "s", "second": "s", "seconds": "s",
	"min": "m", "mins": "m", "minute": "m", "minutes": "m",
	"hr": "h", "hrs": "h", "hour": "h", "hours": "h",
	"day": "d", "days": "d", "week": "w", "weeks": "w",
}

// Parse reads a duration in Go's syntax, with the units d and w for 24 hours and 7
// days. Units may also be written out, in capitals or after a space. Only M is refused,
// because it may mean months.
func Parse(text string) (time.Duration, error) {
	return time.ParseDuration(part.ReplaceAllStringFunc(strings.TrimSpace(text), func(one string) string {
		found := part.FindStringSubmatch(one)
		number, unit := found[1], strings.ToLower(found[2])
		if found[2] == "M" {
			return one // time.ParseDuration refuses it
		}
		if short, is := units[unit]; is {
			unit = short
		}
		if unit != "d" && unit != "w" {
			return number + unit
		}
		n, err := strconv.ParseFloat(number, 64)
		if err != nil {
			return one
		}
		if unit == "w" {
			n *= 7
		}
		return strconv.FormatFloat(n*24, 'f', -1, 64) + "h"
	}))
}

// Seconds reads a number of seconds, which may also be a duration.
func Seconds(text string) (int64, error) {
	if n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64); err == nil {
		return n, nil
	}
	d, err := Parse(text)
	if err == nil && d%time.Second != 0 {
		err = fmt.Errorf("%s is not a whole number of seconds", text)
	}
	return int64(d / time.Second), err
}

// Round rounds a measured duration to three significant digits, for display.
func Round(d time.Duration) time.Duration {
	unit := time.Duration(1)
	for d/unit >= 1000 {
		unit *= 10
	}
	return d.Round(unit)
}
