// SPDX-License-Identifier: Apache-2.0

package top

import (
	"strings"
	"testing"

	"github.com/cleatd/cleat/admin"
	"github.com/cleatd/cleat/internal/health"
)

func TestLimitLines_KeepTheWorstOnASmallScreen(t *testing.T) {
	var all []health.Limit
	for i, prefix := range []string{"/a/", "/b/", "/c/", "/d/"} {
		use := &admin.LimitUse{Kind: admin.LimitUse_QUOTA, Subject: []byte(prefix), Used: int64(30 * i), Limit: 100}
		all = append(all, health.Limit{LimitUse: use})
	}
	r := Report{Limits: LimitsOf(all)}
	for height, want := range map[int]int{0: 6, 1: 4, 5: 5, 6: 6, 24: 6} {
		lines := r.LimitLines(height)
		if len(lines) != want || strings.Join(strings.Fields(lines[2]), " ") != "quota 90 B 100 B 90% near - /d/" ||
			strings.Contains(lines[want-1], " more: ") != (want < 6) {
			t.Errorf("height %d:\n%s", height, strings.Join(lines, "\n"))
		}
	}
	if lines := (Report{}).LimitLines(0); lines != nil {
		t.Errorf("without limits: %q", lines)
	}
}
