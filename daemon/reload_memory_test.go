// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"runtime/debug"
	"testing"

	"github.com/cleatd/cleat/daemon/api/budget"
	"github.com/cleatd/cleat/daemon/process"
	"github.com/cleatd/cleat/daemon/settings"
)

func TestReload_AsksForARestartIfTheCachesCouldGrow(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	t.Cleanup(func() { debug.SetMemoryLimit(before) })
	o := testOptions(t, shortDir(t))
	o.Config.MemoryBytes = 1 << 30
	got := beginReloading(t, o).reloadWith(func(next *settings.Config) { next.MemoryBytes = 8 << 30 })
	if got.Err != nil || len(got.Pending) != 1 || debug.SetMemoryLimit(-1) != 8<<30 {
		t.Errorf("%+v; want it applied, with one pending change", got)
	}
}

func TestReload_AsksForARestartWhileTheCachesExceedTheirShare(t *testing.T) {
	const first, least = 16 << 30, 128 << 20
	before := debug.SetMemoryLimit(-1)
	t.Cleanup(func() { debug.SetMemoryLimit(before) })
	o := testOptions(t, shortDir(t))
	o.Config.MemoryBytes = first
	r := beginReloading(t, o)
	withCaches := least - budget.Caches(least) + process.CachesFor(first).Bytes()
	for _, c := range []struct {
		setting, goLimit int64
		pending          int
	}{{8 << 30, 8 << 30, 0}, {least, withCaches, 1}, {least, withCaches, 1}, {first, first, 0}} {
		got := r.reloadWith(func(next *settings.Config) { next.MemoryBytes = c.setting })
		if got.Err != nil || len(got.Pending) != c.pending || r.member().frontend.limits().MemoryBytes != c.setting {
			t.Errorf("memory-bytes %d: %+v; want it applied, with %d pending changes", c.setting, got, c.pending)
		}
		if limit := debug.SetMemoryLimit(-1); limit != c.goLimit {
			t.Errorf("memory-bytes %d: the collector's limit is %d, want %d", c.setting, limit, c.goLimit)
		}
	}
}
