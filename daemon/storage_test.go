// SPDX-License-Identifier: Apache-2.0

package daemon

import (
	"runtime/debug"
	"testing"

	"github.com/cleatd/cleat/kv"
)

func TestStorage_TablesAreNoLargerThanTheBlockCache(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	t.Cleanup(func() { debug.SetMemoryLimit(before) })
	o := testOptions(t, shortDir(t))
	var store kv.Options
	o.Config.MemoryBytes, o.faults.kv = 128<<20, func(o *kv.Options) { store = *o }
	startMember(t, o)
	if store.TableBytes == 0 || store.TableBytes > store.CacheBytes {
		t.Errorf("tables have %d bytes, and the block cache %d", store.TableBytes, store.CacheBytes)
	}
}
