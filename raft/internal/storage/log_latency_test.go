// SPDX-License-Identifier: Apache-2.0

package storage

import (
	"testing"
	"time"
)

func TestWriteLatency_ForgetsOldWrites(t *testing.T) {
	var p writeLatency
	for i := range latencyWindow {
		if got := p.recentMean(); got != 0 {
			t.Fatalf("%v after %d writes", got, i)
		}
		p.observe(time.Second)
	}
	if got := p.recentMean(); got != time.Second {
		t.Errorf("mean %v, want 1s", got)
	}
	for range 10 * latencyWindow {
		p.observe(time.Millisecond)
	}
	if got := p.recentMean(); got > 2*time.Millisecond {
		t.Errorf("mean %v, want about 1ms", got)
	}
}
