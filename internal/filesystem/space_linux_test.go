// SPDX-License-Identifier: Apache-2.0

package filesystem

import (
	"syscall"
	"testing"
)

func TestInBytes_CountsBlocksNotTransfers(t *testing.T) {
	for name, st := range map[string]syscall.Statfs_t{
		"virtiofs has large transfers": {Bsize: 1 << 20, Frsize: 4096, Blocks: 10, Bfree: 4, Bavail: 3},
		"the block size is not set":    {Bsize: 4096, Blocks: 10, Bfree: 4, Bavail: 3},
	} {
		if free, total := inBytes(&st); free != 3*4096 || total != 10*4096 {
			t.Errorf("%s: %d of %d bytes are free", name, free, total)
		}
	}
}
