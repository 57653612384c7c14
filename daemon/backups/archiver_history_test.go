// SPDX-License-Identifier: Apache-2.0

package backups

import (
	"testing"
	"time"
)

func TestRecheck_TakesMinutesAndFewRequests(t *testing.T) {
	for _, every := range []time.Duration{time.Second, 10 * time.Second, time.Minute} {
		for names := 0; names <= int(baseInterval/every); names += 100 {
			interval := recheckInterval(every, names)
			requests, pieces := (1+names/1000)*int(time.Hour/interval), int(time.Hour/every)
			if interval > 5*time.Minute || requests > pieces/2 {
				t.Fatalf("%d names are listed every %v: %d requests for %d pieces", names, interval, requests, pieces)
			}
		}
	}
}
