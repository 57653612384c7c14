// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // this machine may lack the browser's zone: Debian omits names that Chromium uses
)

// Moment is a revision with its time, which is zero if the member does not know it.
type Moment struct {
	Revision int64     `json:"revision"`
	Time     time.Time `json:"time,omitzero"`
}

// locate reads a time in the browser's zone, in which the page shows all times. Through ssh,
// that of cleatctl may be another.
func (c Cluster) locate(ctx context.Context, text, zoneName string) (Moment, error) {
	text = strings.TrimSpace(text)
	if zone, err := time.LoadLocation(zoneName); err == nil && zoneName != "" {
		return c.Locate(ctx, text, zone)
	}
	if _, err := strconv.ParseInt(text, 10, 64); err != nil {
		return Moment{}, fmt.Errorf("the browser's time zone %q is unknown: use a revision instead of a time", zoneName)
	}
	return c.Locate(ctx, text, time.UTC)
}
