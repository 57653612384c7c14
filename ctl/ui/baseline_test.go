// SPDX-License-Identifier: Apache-2.0

package ui

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBaseline_IsNeitherTooNewNorTooOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var b baseline[int]
		for i, step := range []struct {
			after time.Duration
			want  int
		}{{0, 0}, {time.Second, 0}, {time.Millisecond, 0}, {time.Second, 1}, {time.Hour, 4}, {time.Second, 4}} {
			time.Sleep(step.after)
			if got, recent := b.advance(i); got != step.want || recent != (got != i) {
				t.Errorf("sample %d: got %d, %v; want %d", i, got, recent, step.want)
			}
		}
	})
}
