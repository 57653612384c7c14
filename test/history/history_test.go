// SPDX-License-Identifier: Apache-2.0

package history

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestHistory_TellsTheLongestWritePause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := New(1)
		for _, pause := range []time.Duration{7, 1, 3, 2} {
			time.Sleep(pause * time.Second)
			h.add(&operation{back: h.Now(), outcome: acknowledged, response: response{changed: true}})
		}
		time.Sleep(time.Second)
		for since, want := range map[time.Duration]time.Duration{0: 7, 2: 5, 7: 3, 9: 2, 13: 1} {
			if have := h.LongestWritePause(since * time.Second); have != want*time.Second {
				t.Errorf("longest pause since %d s is %v, want %d s", since, have, want)
			}
		}
	})
}
