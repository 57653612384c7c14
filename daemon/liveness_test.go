// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatd/cleat/daemon/replica"
)

func TestLiveness_FailsOnlyWithoutAnyProgress(t *testing.T) {
	for name, c := range map[string]struct {
		advance func(*replica.Progress)
		hangs   bool
	}{
		"idle":                         {func(p *replica.Progress) { p.Turns++ }, false},
		"the loop is blocked":          {func(*replica.Progress) {}, true},
		"entries are not applied":      {func(p *replica.Progress) { p.Turns++; p.Committed++ }, true},
		"the loop waits for entries":   {func(p *replica.Progress) { p.Applied++ }, false},
		"the loop waits for the store": {func(p *replica.Progress) { p.Steps++ }, false},
		"a stopped node has no loop":   {func(p *replica.Progress) { p.Turns = 0 }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			l, p := new(liveness), replica.Progress{Turns: 1}
			must(t, l.run(ctx, func() replica.Progress { c.advance(&p); return p }))
			if l.hangs() != c.hangs {
				t.Errorf("%s: hangs is %v", name, l.hangs())
			}
		})
	}
}
