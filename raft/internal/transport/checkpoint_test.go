// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestCheckpoint_SendingYieldsToWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader := new(Transport)
		ended, end := context.WithCancel(t.Context())
		end()
		check := func(name string, ctx context.Context, took, want time.Duration) {
			t.Helper()
			start := time.Now()
			if leader.YieldToWrites(ctx, took); time.Since(start) != want {
				t.Errorf("%s: a pause of %s, want %s", name, time.Since(start), want)
			}
		}
		check("nothing was ever written", t.Context(), time.Millisecond, 0)
		leader.lastCommit = time.Now()
		check("others write", t.Context(), 3*time.Millisecond, 3*time.Millisecond)
		check("a slow part", t.Context(), time.Minute, maxCheckpointPause)
		check("the member stops", ended, time.Minute, 0)
		leader.lastCommit = time.Now().Add(-time.Second)
		check("nobody writes any more", t.Context(), time.Millisecond, 0)
	})
}
