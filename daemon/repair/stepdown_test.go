// SPDX-License-Identifier: Apache-2.0

package repair

import (
	"context"
	"testing"
	"time"
)

func TestStepDowns_FollowFailedReadsWithGrowingPauses(t *testing.T) {
	var tried, succeeds bool
	d := newStepDowns(func(context.Context) bool { tried = true; return succeeds })
	for _, step := range []struct {
		name           string
		second         int64
		failedReads    uint64
		succeeds, want bool
	}{
		{"no read has failed", 0, 0, true, false},
		{"no voter can take over", 1, 1, false, true},
		{"the next failed read", 2, 2, true, true},
		{"within the first pause", 61, 3, true, false},
		{"no further read has failed", 62, 3, true, false},
		{"after the first pause", 63, 4, true, true},
		{"within the second pause", 182, 5, true, false},
		{"after the second pause", 183, 6, true, true},
	} {
		tried, succeeds = false, step.succeeds
		d.observe(t.Context(), step.failedReads, time.Unix(step.second, 0))
		if tried != step.want {
			t.Errorf("%s: tried a transfer: %v, want %v", step.name, tried, step.want)
		}
	}
}
