// SPDX-License-Identifier: Apache-2.0

package process

import "testing"

func TestCaches_FitIntoTheirShareAndStopGrowing(t *testing.T) {
	for _, memory := range []int64{0, 1, minMemory, 230 << 20, 1 << 30, 4 << 30, 1 << 40} {
		c := CachesFor(memory)
		if c.Bytes() > max(memory, minMemory)/8 || c.Bytes() > 256<<20 || c.Excess(memory) != 0 {
			t.Errorf("with %d bytes the caches take %d", memory, c.Bytes())
		}
		if min(c.Memtable, c.Records, c.Events) <= 0 || c.Blocks < c.Memtable {
			t.Errorf("with %d bytes the caches are %+v", memory, c)
		}
	}
}
