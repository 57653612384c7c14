// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"context"
	"testing"
	"time"
)

func TestLocate_DoesNotGuessAnUnknownZone(t *testing.T) {
	c := Cluster{Locate: func(context.Context, string, *time.Location) (Moment, error) {
		return Moment{Revision: 7}, nil
	}}
	for _, zone := range []string{"", "Etc/Unknown"} {
		if _, err := c.locate(t.Context(), "14:00", zone); err == nil {
			t.Errorf("a time in the zone %q was accepted", zone)
		}
		if at, err := c.locate(t.Context(), " 7", zone); err != nil || at.Revision != 7 {
			t.Errorf("a revision in the zone %q: %v, %v", zone, at, err)
		}
	}
}
