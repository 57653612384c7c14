// SPDX-License-Identifier: Apache-2.0

package main

import (
	"testing"
	"time"
)

func TestTimestamp_SurvivesInValue(t *testing.T) {
	at := time.Unix(1_766_000_000, 123_456_789)
	encoded := timestamped(at, valueBytes)
	if got, err := timestampOf([]byte(encoded)); err != nil || !got.Equal(at) || len(encoded) != valueBytes {
		t.Errorf("%v, %v, of %d bytes", got, err, len(encoded))
	}
	for _, bad := range []string{"", "short", "no number in front of it"} {
		if _, err := timestampOf([]byte(bad)); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}
