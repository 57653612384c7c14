// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/cluster"
)

func TestLiveness_FailsOnlyWithoutAnyProgress(t *testing.T) {
	for name, c := range map[string]struct {
		advance func(*cluster.Progress)
		hangs   bool
	}{
		"idle":                         {func(p *cluster.Progress) { p.Turns++ }, false},
		"the loop is blocked":          {func(*cluster.Progress) {}, true},
		"entries are not applied":      {func(p *cluster.Progress) { p.Turns++; p.Committed++ }, true},
		"the loop waits for entries":   {func(p *cluster.Progress) { p.Applied++ }, false},
		"the loop waits for the store": {func(p *cluster.Progress) { p.Steps++ }, false},
		"a stopped node has no loop":   {func(p *cluster.Progress) { p.Turns = 0 }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			l, p := new(liveness), cluster.Progress{Turns: 1}
			must(t, l.run(ctx, func() cluster.Progress { c.advance(&p); return p }))
			if l.hangs() != c.hangs {
				t.Errorf("%s: hangs is %v", name, l.hangs())
			}
		})
	}
}
